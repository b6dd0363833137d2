//! [`Listing`]: the settings as the op `settings` shows them. The thread that reads them also cuts
//! large names into pieces, so that no session has to go through a whole pool.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::member_lists::MemberLists;
use super::moves::Moves;
use super::names::{Names, bytes};
use super::settings_table::SettingsTable;
use crate::limits::LIST_BYTES_ENOUGH;
use distrilock_protocol::limits::FRAME_BYTES_MAX;
use distrilock_protocol::v1::NameSettings;

/// The largest name that is sent whole. It exceeds all that 0.4 allows, whose clients know no
/// pieces, and leaves room for the rest of the reply.
const WHOLE_BYTES_MAX: usize = FRAME_BYTES_MAX - 640;

/// The pieces of each name that is too large for one message.
pub(super) type Pieces = BTreeMap<String, Vec<Piece>>;

/// A part of a name's settings that fits into a message.
#[derive(Debug)]
pub(super) struct Piece {
    /// How many members it has, after those of the earlier pieces. They stay in the table.
    members: usize,
    /// Its settings without those members.
    other_settings: NameSettings,
}

/// The settings at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listing {
    pub(crate) table: Arc<SettingsTable>,
    /// The pieces of the large names. They still include pauses that have ended, so that their
    /// boundaries change only with the revision, or when a clock that goes back revives a pause.
    pub(super) pieces: Arc<Pieces>,
    /// The members that are moving between pools.
    pub(super) moves: Arc<Moves>,
}

impl Listing {
    /// The pools that have lost a member of this name, and in which it has not been found free.
    pub(crate) fn former_pools(&self, member: &str) -> BTreeSet<&str> {
        let departures = self.moves.departures.iter().filter(|departure| departure.members.contains(member));
        departures.map(|departure| departure.pool.as_str()).collect()
    }

    /// How many pieces a name has, if it is too large for one message.
    pub(crate) fn parts(&self, name: &str) -> Option<u64> {
        self.pieces.get(name).map(|pieces| pieces.len() as u64)
    }

    pub(crate) fn piece(&self, whole: &NameSettings, part: u64) -> Option<NameSettings> {
        let (earlier, later) = self.pieces.get(&whole.name)?.split_at_checked(usize::try_from(part).ok()?)?;
        let Piece { members, other_settings } = later.first()?;
        let start: usize = earlier.iter().map(|piece| piece.members).sum();
        let mut piece = other_settings.clone();
        piece.members = whole.members.get(start..start + members)?.to_vec();
        // Leave out the pauses that have ended since the pieces were cut.
        piece.pauses.retain(|pause| whole.pauses_of(pause.member.as_deref()).contains(pause));
        Some(piece)
    }
}

/// Cuts each name that is too large for one message into pieces. `lists` has the sizes of the
/// members. `names` is mutable only to take the members out for a moment, and ends up unchanged.
pub(super) fn pieces(names: &mut Names, lists: &MemberLists) -> Arc<Pieces> {
    let mut pieces = Pieces::new();
    for (name, settings) in names {
        // The sizes of the members are known, so only the rest is measured and copied.
        let members = std::mem::take(&mut settings.members);
        let list = lists.by_pool.get(name);
        let list_bytes = list.map_or(0, |list| r#","members":"#.len() + list.json.len());
        if bytes(settings) + list_bytes > WHOLE_BYTES_MAX {
            let member_bytes = list.map(|list| list.member_bytes.as_slice()).unwrap_or_default();
            pieces.insert(name.clone(), cut(settings.clone(), member_bytes));
        }
        settings.members = members;
    }
    Arc::new(pieces)
}

/// Cuts one name's settings into pieces: first come its members, which have these sizes, and then
/// its pauses.
fn cut(mut first: NameSettings, member_bytes: &[usize]) -> Vec<Piece> {
    let pauses = std::mem::take(&mut first.pauses);
    // Daemons store the members' counts of failures, but do not send them.
    first.failures.clear();
    let mut filled = bytes(&first);
    let mut pieces = vec![Piece { members: 0, other_settings: first }];
    for item_bytes in member_bytes {
        with_room(&mut pieces, &mut filled, *item_bytes).members += 1;
    }
    for pause in pauses {
        with_room(&mut pieces, &mut filled, bytes(&pause)).other_settings.pauses.push(pause);
    }
    pieces
}

/// Returns the last piece, after adding a new one if an item of `item_bytes` would not fit.
/// `filled` counts the bytes of the last piece, and grows by the item and a comma.
fn with_room<'a>(pieces: &'a mut Vec<Piece>, filled: &mut usize, item_bytes: usize) -> &'a mut Piece {
    if *filled + item_bytes > LIST_BYTES_ENOUGH {
        pieces.push(Piece { members: 0, other_settings: NameSettings::new(&pieces[0].other_settings.name) });
        *filled = 0;
    }
    *filled += item_bytes + 1;
    pieces.last_mut().expect("there is always a first piece")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Small members share a piece, and large ones do not, since it would not fit into a message.
    #[test]
    fn a_piece_ends_when_it_is_full() {
        let small = LIST_BYTES_ENOUGH / 3;
        let large = LIST_BYTES_ENOUGH + 1;
        let cut_pieces = cut(NameSettings::new("rig"), &[small, small, large, large, small]);
        let counts: Vec<usize> = cut_pieces.iter().map(|piece| piece.members).collect();
        assert_eq!(counts, [2, 1, 1, 1]);
    }
}
