package distrilock

// partBytesMax is how much of a request its changes may fill. A line that is too long would cost
// the connection its locks.
const partBytesMax = lineBytesMax - len(`{"id":18446744073709551615,"op":"configure","part":65535,"more":false,"changes":[]}`)

// configureParts divides changes among requests.
func configureParts(changes []Change) ([][]object, error) {
	var pieces []object
	otherBytes := 0 // of the changes that name no member
	for _, change := range changes {
		if change.members["member"] == nil && change.members["members"] == nil {
			otherBytes += len(encode(change.members))
		}
		members, isSet := change.members["members"].([]object)
		if !isSet {
			pieces = append(pieces, change.members)
			continue
		}
		set := func(some []object) object {
			return object{"do": "set", "name": change.members["name"], "members": some}
		}
		divided, err := batches(members, partBytesMax-len(encode(set(nil))))
		if err != nil {
			return nil, err
		}
		for _, some := range divided {
			pieces = append(pieces, set(some))
		}
	}
	if otherBytes > partBytesMax {
		return nil, failf(ErrLimit, "the changes exceed 64 KiB; make several calls, or use distrilock pool apply FILE")
	}
	return batches(pieces, partBytesMax)
}

// batches divides a list into the fewest that have at most this many bytes each, as JSON.
func batches(items []object, room int) (full [][]object, err error) {
	batch, left := []object{}, room
	for _, item := range items {
		size := len(encode(item))
		if size > room {
			return nil, failf(ErrLimit, "one change or member exceeds 64 KiB; shorten it")
		}
		if size > left {
			full, batch, left = append(full, batch), nil, room
		}
		batch, left = append(batch, item), left-size
	}
	return append(full, batch), nil
}
