//! [`Listing`]: the settings as the op `settings` shows them. The thread that reads them also cuts
//! large names into pieces, so that no session has to go through a whole pool.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::moves::Moves;
use super::names::bytes;
use super::settings_table::SettingsTable;
use crate::limits::LIST_BYTES_ENOUGH;
use distrilock_protocol::limits::FRAME_BYTES_MAX;
use distrilock_protocol::v1::NameSettings;

/// The largest name that is sent whole. It exceeds all that 0.4 allows, whose clients know no
/// pieces, and leaves room for the rest of the reply.
const WHOLE_BYTES_MAX: usize = FRAME_BYTES_MAX - 640;

/// The pieces of each name that is too large for one message.
pub(super) type Pieces = BTreeMap<String, Vec<NameSettings>>;

/// The settings at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listing {
    pub(crate) table: Arc<SettingsTable>,
    /// They include pauses that have ended, so that they move only when the revision changes.
    pub(super) pieces: Arc<Pieces>,
    pub(super) moves: Arc<Moves>,
}

impl Listing {
    /// How many pieces a name has, if it is too large for one message.
    pub(crate) fn parts(&self, name: &str) -> Option<u64> {
        self.pieces.get(name).map(|pieces| pieces.len() as u64)
    }

    /// One piece of a name in the table.
    pub(crate) fn piece(&self, whole: &NameSettings, part: u64) -> Option<NameSettings> {
        let mut piece = self.pieces.get(&whole.name)?.get(usize::try_from(part).ok()?)?.clone();
        piece.pauses.retain(|pause| whole.pauses_of(pause.member.as_deref()).contains(pause));
        Some(piece)
    }
}

/// Cuts the large ones of these names.
pub(super) fn pieces<'a>(names: impl Iterator<Item = &'a NameSettings>) -> Arc<Pieces> {
    Arc::new(names.filter(|it| bytes(it) > WHOLE_BYTES_MAX).map(|it| (it.name.clone(), cut(it.clone()))).collect())
}

fn cut(mut first: NameSettings) -> Vec<NameSettings> {
    let (members, pauses) = (std::mem::take(&mut first.members), std::mem::take(&mut first.pauses));
    first.failures.clear();
    let (mut filled, mut pieces) = (bytes(&first), vec![first]);
    for member in members {
        with_room(&mut pieces, &mut filled, bytes(&member)).members.push(member);
    }
    for pause in pauses {
        with_room(&mut pieces, &mut filled, bytes(&pause)).pauses.push(pause);
    }
    pieces
}

/// The piece for the next item. `filled` counts the bytes of the last one.
fn with_room<'a>(pieces: &'a mut Vec<NameSettings>, filled: &mut usize, item_bytes: usize) -> &'a mut NameSettings {
    if *filled + item_bytes > LIST_BYTES_ENOUGH {
        pieces.push(NameSettings::new(&pieces[0].name));
        *filled = 0;
    }
    *filled += item_bytes + 1;
    pieces.last_mut().expect("there is always a first piece")
}
