package distrilock

const helloID = 1

// requests numbers the requests of a session, and keeps each until its reply.
type requests struct {
	outbox  []byte // the lines that are not written yet
	lastID  uint64
	pending map[uint64]pending
	replies uint64 // how many have come
}

type pending struct {
	sent instant
	// answered gets the reply and until when it guarantees the locks, or nil if the session ends.
	answered func(reply *message, validUntil instant)
}

func newRequests() requests { return requests{lastID: helloID, pending: map[uint64]pending{}} }

// add gives the request its id, and puts it into the outbox.
func (r *requests) add(request object, p pending) uint64 {
	r.lastID++
	r.outbox = appendRequest(r.outbox, r.lastID, request)
	r.pending[r.lastID] = p
	return r.lastID
}

// takeOutbox exchanges the outbox for a buffer that the caller no longer uses.
func (r *requests) takeOutbox(spare []byte) []byte {
	lines := r.outbox
	r.outbox = spare[:0]
	return lines
}

func (r *requests) markAnswered(id uint64) {
	delete(r.pending, id)
	r.replies++
}

// failAll answers every request with nil. None can be added afterwards.
func (r *requests) failAll() {
	for _, request := range r.pending {
		request.answered(nil, never)
	}
	r.pending = nil
	r.outbox = nil
}
