//! The board: a file in `.distrilock/` in which a daemon shows the other daemons of the directory
//! what it holds, so that each of them can say who holds a lock (docs/internals/decisions/0024).
//! Exclusion never depends on it, but a deadlock across daemons is found through it.
//!
//! A board is locked for as long as its daemon lives, and the kernel, or the file server, drops
//! that lock with the process: a board that nobody has locked says what was last known. It is
//! written in place as a whole, and is a JSON object (`framed_text`). So a reader can tell a torn
//! board, and anything that is no board of its version. `content` defines what the object means.
//!
//! A board goes through these states:
//!
//! | state | how it shows |
//! |---|---|
//! | its daemon runs | the file is locked |
//! | *orphaned*: its daemon has died | it is not locked |
//! | *reported*: another daemon has claimed it for the history | its name ends with `-reported` |
//! | deleted | any reader removes a dead daemon's board that is empty, too old, or one too many |
//!
//! On a file server, a daemon that loses its lease also loses that lock. Its board then looks
//! orphaned until the daemon replaces it ([`OwnBoard::is_valid`]).

use std::cmp::Reverse;
use std::collections::HashMap;
use std::fs;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;

use crate::base::shortage::is_shortage;
use crate::daemon::storage::daemon_dir::framed_text::{content_of, head_bytes, text};
use crate::daemon::storage::daemon_dir::{
    BOARD_PREFIX, DaemonDir, OwnedFile, SharedFile, is_no_file, reread, timestamp_ms,
};
use crate::daemon::storage::keeper_tag::Kept;
use crate::daemon::storage::lock_directory::LockDirectory;
use crate::daemon::storage::ranges::ALL;
use crate::limits::{BOARD_BYTES_MAX, BOARDS_BYTES_MAX, BOARDS_KEPT_MAX, BOARDS_KEPT_MS, BOARDS_MAX};
use distrilock_engine::Mode;

/// The size of the longest board with its first line.
const FILE_BYTES_MAX: usize = BOARD_BYTES_MAX + head_bytes(HEAD);

/// How every board begins. A version follows.
const MAGIC: &str = "distrilock board ";

const HEAD: &str = "distrilock board 1 ";

/// How the name of a dead daemon's board ends once a daemon has claimed it for the history. That
/// daemon records the holds afterwards (`orphans`), and if it dies first, no other one does.
const REPORTED_SUFFIX: &str = "-reported";

/// Precedes the time of death in the name of a reported board. The name has to carry that time,
/// because renaming overwrites the file's change time.
const DIED_INFIX: &str = "-died";

/// How often a board is read while it seems to be in the middle of a write.
const READ_ATTEMPTS: u32 = 4;

/// What a daemon shows on its board.
pub(crate) trait BoardContent: Sized {
    /// Parses another daemon's board. The bytes are not trusted: anyone may have written anything.
    fn read(json: &[u8]) -> Option<Self>;

    /// Whether it shows nothing once it is no longer locked.
    fn is_empty(&self) -> bool;
}

/// This daemon's own board, locked.
#[derive(Debug)]
pub(crate) struct OwnBoard(OwnedFile);

/// Another daemon's board.
#[derive(Clone, Debug)]
pub(crate) struct FoundBoard<C> {
    pub(crate) board: Arc<C>,
    pub(crate) runs: bool,
    /// How long ago it was written, in milliseconds.
    pub(crate) age_ms: u64,
    /// For how long after that its daemon lived, in milliseconds; 0 unless its death was recorded.
    pub(crate) lived_ms: u64,
}

/// The board of a daemon that has died.
#[derive(Debug)]
pub(crate) struct OrphanedBoard<C> {
    pub(crate) board: Arc<C>,
    /// How long ago it was written, in milliseconds.
    pub(crate) age_ms: u64,
    /// How long ago its daemon died, if that is known.
    pub(crate) died_ago_ms: Option<u64>,
}

/// Boards that were read before.
#[derive(Debug)]
pub(crate) struct ReadBoards<C> {
    /// By the names of their files.
    known: HashMap<String, ReadBoard<C>>,
    /// How many the last reading has missed that may be those of running daemons.
    pub(crate) unread: usize,
}

impl<C> Default for ReadBoards<C> {
    fn default() -> Self {
        Self { known: HashMap::new(), unread: 0 }
    }
}

#[derive(Debug)]
struct ReadBoard<C> {
    written: Modified,
    board: Arc<C>,
}

/// A file's modification time in full precision. A board whose time is unchanged is not read again.
/// A write that gets the same time as the previous one can thus go unseen until the next. That is
/// rare, since a daemon writes its board once in `BOARD_EVERY_MS` at most, apart from a hand-over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Modified {
    seconds: i64,
    nanoseconds: i64,
}

impl Modified {
    fn from_metadata(metadata: &fs::Metadata) -> Self {
        Self { seconds: metadata.mtime(), nanoseconds: metadata.mtime_nsec() }
    }
}

/// A file that has a board's name. [`open_board`] describes it, and [`BoardFile::read`] then finds
/// one of these cases:
///
/// | content | `board` | `is_ours` | `is_left_out` |
/// |---|---|---|---|
/// | a whole board of this version | `Some` | true | false |
/// | nothing yet, a torn board, or one of another version | `None` | true | false |
/// | a board that exceeds the remaining budget of bytes | `None` | true | true |
/// | anything else | `None` | false | either |
struct BoardFile<C> {
    file: SharedFile,
    name: String,
    bytes: usize,
    written: Modified,
    runs: bool,
    /// When its daemon died, on the clock that stamps files, if its keeper has noted that.
    died_ms: Option<i64>,
    /// `None` if the file is no board, or was read while it was written.
    board: Option<Arc<C>>,
    /// Whether some distrilock daemon has made the file: it is empty, or begins like a board of any
    /// version. No other file is ever pruned.
    is_ours: bool,
    /// Whether its content was skipped because the budget of bytes was used up.
    is_left_out: bool,
}

impl<C> BoardFile<C> {
    /// Returns when the board was last written, on the file system's clock.
    fn written_ms(&self) -> i64 {
        timestamp_ms(self.written.seconds, self.written.nanoseconds)
    }

    /// Returns the last time at which its daemon is known to have lived, on the same clock.
    fn alive_ms(&self) -> i64 {
        self.written_ms().max(self.died_ms.unwrap_or(i64::MIN))
    }

    /// Returns whether a running daemon has written something here that could not be read.
    fn is_missed(&self) -> bool {
        self.runs && self.has_unread_content()
    }

    /// Returns whether this is a daemon's file with content from which no board was obtained.
    fn has_unread_content(&self) -> bool {
        self.is_ours && self.bytes > 0 && self.board.is_none()
    }
}

impl OwnBoard {
    /// Creates a board of this daemon and locks it. The [keeper](distrilock_keeper) records the
    /// daemon's death in it.
    ///
    /// # Errors
    /// If it cannot be created or locked.
    pub(crate) fn create(lock_dir: &LockDirectory) -> io::Result<Self> {
        let owned = OwnedFile::create(&lock_dir.dir, None, BOARD_PREFIX, lock_dir.epoch())?;
        owned.keep_as(Some(Kept::Board));
        Ok(Self(owned))
    }

    /// Replaces what it shows: at most [`BOARD_BYTES_MAX`]. The file is not truncated, since
    /// readers ignore what lies beyond the length in its first line.
    ///
    /// # Errors
    /// If it cannot be written.
    pub(crate) fn write(&self, content: &[u8]) -> io::Result<()> {
        self.0.file.write_all_at(&text(HEAD, content), 0)
    }

    /// Returns whether other daemons still find the board and see it locked. A broken lease takes
    /// the lock away, and somebody may have deleted the file.
    #[must_use]
    pub(crate) fn is_valid(&self, lock_dir: &LockDirectory) -> bool {
        lock_dir.epoch() == self.0.epoch && self.0.file.is_linked()
    }

    #[must_use]
    pub(crate) fn path(&self) -> &Path {
        &self.0.path
    }

    /// Its name in `.distrilock/`.
    #[must_use]
    pub(crate) fn name(&self) -> &str {
        &self.0.name
    }
}

impl AsFd for OwnBoard {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.file.as_fd()
    }
}

/// Reads the boards of other daemons: first those of running daemons, then those of dead ones,
/// which are kept for a while. It also deletes dead daemons' boards that are no longer needed.
/// `now_ms` is the time on the file system's clock. `cache` has the boards that were read before,
/// and receives the number of boards that were missed.
///
/// # Errors
/// If the system is short of resources.
pub(crate) fn read_boards<C: BoardContent>(
    dir: &DaemonDir,
    own: Option<&OwnBoard>,
    now_ms: i64,
    cache: &mut ReadBoards<C>,
) -> io::Result<Vec<FoundBoard<C>>> {
    let mut unreadable = 0;
    let names = match board_names(dir, own) {
        Ok(names) => names,
        Err(error) => {
            count_failure(error, &mut unreadable)?;
            Vec::new()
        }
    };
    let beyond_limit = names.len().saturating_sub(BOARDS_MAX);
    let mut opened: Vec<BoardFile<C>> = Vec::new();
    for name in names.into_iter().take(BOARDS_MAX) {
        match open_board(dir, name) {
            Ok(file) => opened.push(file),
            Err(error) => count_failure(error, &mut unreadable)?,
        }
    }

    // The budget of bytes goes to running daemons first, then to those that died most recently.
    opened.sort_by_key(|file| (!file.runs, Reverse(file.alive_ms())));
    let mut found = Vec::new();
    let mut bytes_left = BOARDS_BYTES_MAX;
    for mut file in opened {
        match file.read_with_retries(&mut bytes_left, cache) {
            Ok(()) => found.push(file),
            Err(error) => count_failure(error, &mut unreadable)?,
        }
    }

    let missed = found.iter().filter(|file| file.is_missed()).count();
    cache.unread = unreadable + beyond_limit + missed;
    // Forget boards that are gone or left out, so that the cache stays within the budget too.
    cache.known.retain(|name, _| found.iter().any(|file| file.name == *name && !file.is_left_out));
    Ok(prune_and_collect(dir, found, now_ms))
}

/// A shortage of resources ends the reading. Any other error adds to `unreadable`, unless it shows
/// that the file is not a board at all.
fn count_failure(error: io::Error, unreadable: &mut usize) -> io::Result<()> {
    if is_shortage(&error) {
        return Err(error);
    }
    let is_no_board = is_no_file(&error) || error.kind() == io::ErrorKind::FileTooLarge;
    if !is_no_board {
        *unreadable += 1;
    }
    Ok(())
}

/// Deletes the boards of dead daemons that are too old, too many or empty, and returns the content
/// of the rest. `found` has the most recent deaths first, so those are the ones that are kept.
fn prune_and_collect<C: BoardContent>(dir: &DaemonDir, found: Vec<BoardFile<C>>, now_ms: i64) -> Vec<FoundBoard<C>> {
    let mut dead_kept = 0;
    let mut boards = Vec::new();
    for found in found {
        let age_ms = elapsed_ms(found.written_ms(), now_ms);
        // A death that seems to lie after `now_ms` counts as just now.
        let lived_ms = found.alive_ms().abs_diff(found.written_ms()).min(age_ms);
        // `BOARDS_KEPT_MAX` counts boards that were read or only left out, and not damaged files.
        let counts_toward_limit = found.board.is_some() || (found.is_ours && found.is_left_out);
        // The difference is the time since its daemon was last known to live.
        let is_too_old = age_ms - lived_ms > BOARDS_KEPT_MS;
        let is_one_too_many = counts_toward_limit && dead_kept >= BOARDS_KEPT_MAX;
        let is_empty = found.board.as_ref().is_some_and(|board| board.is_empty());
        let is_of_dead_daemon = !found.runs && found.is_ours;
        if is_of_dead_daemon && (is_too_old || is_one_too_many || is_empty) {
            // The lock shows that its daemon is gone, and that nobody else is removing it right
            // now. Without the lock, the board is left for a later reading.
            if found.file.lock_range(Mode::Exclusive, ALL).unwrap_or(false) {
                dir.remove(&found.name);
            }
            continue;
        }
        if !found.runs && counts_toward_limit {
            dead_kept += 1;
        }
        if let Some(board) = found.board {
            boards.push(FoundBoard { board, runs: found.runs, age_ms, lived_ms });
        }
    }
    boards
}

fn elapsed_ms(then_ms: i64, now_ms: i64) -> u64 {
    u64::try_from(now_ms.saturating_sub(then_ms)).unwrap_or(0)
}

/// Claims the boards of dead daemons that `is_wanted` chooses, so that the caller can add their
/// holds to the history. Only one daemon of the directory gets each board. A claimed board stays,
/// and still shows what was last known.
pub(crate) fn claim_orphaned_boards<C: BoardContent>(
    lock_dir: &LockDirectory,
    is_wanted: impl Fn(&C) -> bool,
) -> Vec<OrphanedBoard<C>> {
    let mut bytes_left = BOARDS_BYTES_MAX;
    let mut claimed = Vec::new();
    // If the directory cannot be listed, the boards are left for the next time.
    let names = board_names(&lock_dir.dir, None).unwrap_or_default();
    for name in names.into_iter().take(BOARDS_MAX) {
        if name.ends_with(REPORTED_SUFFIX) {
            continue;
        }
        if let Some(orphan) = claim_board(lock_dir, name, &mut bytes_left, &is_wanted) {
            claimed.push(orphan);
        }
    }
    claimed
}

/// Claims one board by renaming it, if its daemon is dead and it shows something that `is_wanted`.
/// Returns `None` otherwise, and also after any failure, which leaves the board for the next time.
fn claim_board<C: BoardContent>(
    lock_dir: &LockDirectory,
    name: String,
    bytes_left: &mut usize,
    is_wanted: impl Fn(&C) -> bool,
) -> Option<OrphanedBoard<C>> {
    let mut found: BoardFile<C> = open_board(&lock_dir.dir, name).ok()?;
    if found.runs {
        return None;
    }
    found.read(bytes_left, &mut ReadBoards::default()).ok()?;
    let board = found.board.take()?;
    if board.is_empty() || !is_wanted(&board) {
        return None;
    }
    let now_ms = lock_dir.time_ms().ok()?;
    let reported_name = match found.died_ms {
        Some(died_ms) => format!("{}{DIED_INFIX}{died_ms}{REPORTED_SUFFIX}", found.name),
        None => format!("{}{REPORTED_SUFFIX}", found.name),
    };
    // Of several daemons that try at once, only one succeeds in renaming the file.
    let daemon_dir = &lock_dir.dir.path;
    fs::rename(daemon_dir.join(&found.name), daemon_dir.join(reported_name)).ok()?;
    Some(OrphanedBoard {
        board,
        age_ms: elapsed_ms(found.written_ms(), now_ms),
        died_ago_ms: found.died_ms.map(|died_ms| elapsed_ms(died_ms, now_ms)),
    })
}

/// Removes a board that a hand-over has left behind. The name may come from handed-over state, so
/// anything that is not the name of a board in `.distrilock/` is ignored.
pub(crate) fn remove_board(dir: &DaemonDir, name: &str) {
    if name.starts_with(BOARD_PREFIX) && !name.contains('/') {
        dir.remove(name);
    }
}

fn board_names(dir: &DaemonDir, own: Option<&OwnBoard>) -> io::Result<Vec<String>> {
    let mut names = dir.names(&[BOARD_PREFIX])?;
    if let Some(own) = own {
        names.retain(|name| name != own.name());
    }
    Ok(names)
}

/// Opens a board and finds out whether its daemon runs, without reading the content yet. A file
/// that is larger than any board fails with `FileTooLarge`.
fn open_board<C>(dir: &DaemonDir, name: String) -> io::Result<BoardFile<C>> {
    let file = dir.open(&name)?;
    let metadata = file.metadata()?;
    let bytes = match usize::try_from(metadata.size()) {
        Ok(bytes) if bytes <= FILE_BYTES_MAX => bytes,
        _ => return Err(io::ErrorKind::FileTooLarge.into()),
    };
    let written = Modified::from_metadata(&metadata);
    // The lock is tested before the content is read. If the daemon is found dead, the content is
    // then the last that it wrote.
    let runs = file.is_locked(ALL)?;
    // The time of death is read after that, because the keeper records it before it unlocks.
    let died_ms = if runs { None } else { death_ms(&file, &name) };
    Ok(BoardFile { file, name, bytes, written, runs, died_ms, board: None, is_ours: bytes == 0, is_left_out: false })
}

/// Returns when a board's daemon died, on the file system's clock, if its keeper has recorded that.
/// A reported board has the time in its name, and any other in its metadata.
fn death_ms(board: &SharedFile, name: &str) -> Option<i64> {
    let Some(name) = name.strip_suffix(REPORTED_SUFFIX) else {
        return board.noted_death_ms();
    };
    let (_, died_ms) = name.rsplit_once(DIED_INFIX)?;
    died_ms.parse().ok()
}

impl<C: BoardContent> BoardFile<C> {
    /// Reads the board, and tries again if a running daemon's board is torn. If it stays torn, the
    /// cached content is used. That is the last resort, since it can be of any age.
    fn read_with_retries(&mut self, bytes_left: &mut usize, cache: &mut ReadBoards<C>) -> io::Result<()> {
        let bytes_left_before = *bytes_left;
        reread(READ_ATTEMPTS, |earlier_attempts| -> io::Result<Option<()>> {
            if earlier_attempts > 0 {
                self.refresh_metadata()?;
                // Only the last attempt is charged to the budget.
                *bytes_left = bytes_left_before;
            }
            self.read(bytes_left, cache)?;
            let is_torn = self.is_missed() && !self.is_left_out;
            // `None` makes `reread` try again.
            if is_torn { Ok(None) } else { Ok(Some(())) }
        })?;
        if self.has_unread_content() && !self.is_left_out {
            self.board = cache.known.get(&self.name).map(|known| Arc::clone(&known.board));
        }
        Ok(())
    }

    /// The board's daemon may have rewritten it since it was opened.
    fn refresh_metadata(&mut self) -> io::Result<()> {
        let metadata = self.file.metadata()?;
        let size = usize::try_from(metadata.size()).unwrap_or(usize::MAX);
        self.written = Modified::from_metadata(&metadata);
        self.bytes = size.min(FILE_BYTES_MAX);
        Ok(())
    }

    /// Fills in `board`, from the cache if the file is unchanged and from the file otherwise.
    /// Either way its size is charged to `bytes_left`. A board that exceeds that budget is left
    /// out.
    fn read(&mut self, bytes_left: &mut usize, cache: &mut ReadBoards<C>) -> io::Result<()> {
        self.is_left_out = self.bytes > *bytes_left;
        if !self.is_left_out
            && let Some(known) = cache.known.get(&self.name)
            && known.written == self.written
        {
            *bytes_left -= self.bytes;
            self.board = Some(Arc::clone(&known.board));
            self.is_ours = true;
            return Ok(());
        }
        // Even a board that is left out has to be recognized, so that it can be deleted when old.
        let bytes_to_read = if self.is_left_out { MAGIC.len() } else { self.bytes };
        let mut content = vec![0; bytes_to_read];
        self.file.fill(&mut content, 0)?;
        if content.starts_with(MAGIC.as_bytes()) {
            self.is_ours = true;
        }
        if self.is_left_out || self.bytes == 0 {
            return Ok(());
        }
        *bytes_left -= self.bytes;
        self.board = content_of(HEAD, &content).and_then(C::read).map(Arc::new);
        if let Some(board) = self.board.clone() {
            cache.known.insert(self.name.clone(), ReadBoard { written: self.written, board });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;
    use crate::daemon::storage::daemon_dir::note_death;

    impl BoardContent for String {
        fn read(json: &[u8]) -> Option<Self> {
            Self::from_utf8(json.to_vec()).ok()
        }

        fn is_empty(&self) -> bool {
            self.as_str() == "{}"
        }
    }

    fn lock_dir(directory: &Path) -> LockDirectory {
        LockDirectory::new(directory.to_owned())
    }

    fn now_ms(directory: &Path) -> i64 {
        lock_dir(directory).time_ms().unwrap()
    }

    fn read_now(lock_dir: &LockDirectory, read: &mut ReadBoards<String>) -> Vec<FoundBoard<String>> {
        read_boards(&lock_dir.dir, None, now_ms(lock_dir.directory()), read).unwrap()
    }

    /// Writes the board of a daemon that is gone. A dropped [`OwnBoard`] would not do: a child of
    /// another test keeps a copy of its lock until it runs its program.
    fn leave_board(lock_dir: &LockDirectory, number: usize, content: &[u8]) {
        lock_dir.dir.create().unwrap();
        fs::write(lock_dir.dir.path.join(format!("{BOARD_PREFIX}{number}")), text(HEAD, content)).unwrap();
    }

    /// A board is read by others while its daemon lives and afterwards, and it is known which of
    /// both it is. Its own daemon does not read it.
    #[test]
    fn a_board_shows_whether_its_daemon_runs() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = lock_dir(directory.path());
        let (own, mut read) = (OwnBoard::create(&lock_dir).unwrap(), ReadBoards::default());
        assert!(read_now(&lock_dir, &mut read).is_empty(), "an empty board says nothing");
        own.write(b"one").unwrap();
        let found = read_now(&lock_dir, &mut read);
        let [FoundBoard { board, runs: true, age_ms, .. }] = &found[..] else { panic!("{found:?}") };
        assert!(*age_ms < 60_000 && **board == "one", "{found:?}");
        assert!(read_boards(&lock_dir.dir, Some(&own), 0, &mut read).unwrap().is_empty());
        own.write(b"2").unwrap();
        // The clock of the file system may not have moved on.
        let found = read_now(&lock_dir, &mut ReadBoards::default());
        assert!(*found[0].board == "2" && own.is_valid(&lock_dir));
        drop(own);
        // A process that another test has just started may have the file open until it runs its
        // program.
        let is_over = |_: &u32| {
            let found = read_now(&lock_dir, &mut ReadBoards::default());
            std::thread::sleep(std::time::Duration::from_millis(5));
            matches!(&found[..], [FoundBoard { runs: false, .. }])
        };
        assert!((0..2000).find(is_over).is_some(), "a board whose daemon is gone seems to have one");
    }

    /// A board grows after a reader has learnt its size, and is later torn for good.
    #[test]
    fn an_earlier_reading_counts_only_if_the_board_stays_torn() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = lock_dir(directory.path());
        let (own, mut read) = (OwnBoard::create(&lock_dir).unwrap(), ReadBoards::default());
        let date = |seconds| own.0.file.set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds));
        own.write(b"first").and_then(|()| date(1)).unwrap();
        read_now(&lock_dir, &mut read);
        own.write(b"second").and_then(|()| date(2)).unwrap();
        let mut opened = open_board(&lock_dir.dir, own.name().to_owned()).unwrap();
        own.write(b"the third").and_then(|()| date(3)).unwrap();
        opened.read_with_retries(&mut 1000, &mut read).unwrap();
        assert_eq!(
            (opened.board.unwrap().as_str(), opened.written),
            ("the third", Modified { seconds: 3, nanoseconds: 0 })
        );
        own.0.file.set_len(HEAD.len() as u64).unwrap();
        assert_eq!(*read_now(&lock_dir, &mut read)[0].board, "the third");
    }

    /// A board whose daemon is gone is removed after a day, or if there are too many, or if it says
    /// nothing. A board of a daemon that runs never is.
    #[test]
    fn boards_do_not_pile_up() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = lock_dir(directory.path());
        let count = || fs::read_dir(&lock_dir.dir.path).unwrap().count();
        let own = OwnBoard::create(&lock_dir).unwrap();
        own.write(b"a").unwrap();
        for number in 1..=BOARDS_KEPT_MAX + 3 {
            leave_board(&lock_dir, number, b"a");
        }
        leave_board(&lock_dir, 0, b"{}");
        let mut read = ReadBoards::default();
        assert_eq!(read_now(&lock_dir, &mut read).len(), 1 + BOARDS_KEPT_MAX);
        assert_eq!(count(), 1 + BOARDS_KEPT_MAX);
        let later = now_ms(directory.path()) + i64::try_from(BOARDS_KEPT_MS).unwrap() + 60_000;
        assert_eq!(read_boards(&lock_dir.dir, None, later, &mut read).unwrap().len(), 1);
        assert_eq!(count(), 1);
        fs::remove_file(own.path()).unwrap();
        assert!(!own.is_valid(&lock_dir));
    }

    /// A daemon dies after its board has been the same for three days. The board is kept, and says
    /// until when the daemon lived, both before and after its holds are reported.
    #[test]
    fn a_board_is_dated_by_the_death() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = lock_dir(directory.path());
        lock_dir.dir.create().unwrap();
        let path = lock_dir.dir.path.join("board-1");
        fs::write(&path, text(HEAD, b"a")).unwrap();
        let board = File::options().write(true).open(&path).unwrap();
        board
            .set_modified(std::time::SystemTime::now() - std::time::Duration::from_millis(3 * BOARDS_KEPT_MS))
            .unwrap();
        note_death(board.into());
        let later = now_ms(directory.path()) + 60_000;
        let lived_ms =
            || read_boards::<String>(&lock_dir.dir, None, later, &mut ReadBoards::default()).unwrap()[0].lived_ms;
        let before = lived_ms();
        assert!(before.abs_diff(3 * BOARDS_KEPT_MS) < 60_000, "{before}");
        assert_eq!(claim_orphaned_boards(&lock_dir, |_: &String| true).len(), 1);
        assert_eq!(lived_ms(), before);
        assert!(claim_orphaned_boards(&lock_dir, |_: &String| true).is_empty());
    }

    /// There is room for so many bytes of boards, those that were read before included. Boards of
    /// daemons that run come first, and those for which there is no room are removed like others.
    #[test]
    fn running_daemons_get_the_budget_of_bytes_first() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = lock_dir(directory.path());
        let content = vec![b'x'; BOARD_BYTES_MAX];
        let fit = BOARDS_BYTES_MAX / text(HEAD, &content).len();
        for number in 0..fit + 2 {
            leave_board(&lock_dir, number, &content);
        }
        let mut read = ReadBoards::default();
        for _ in 0..3 {
            assert_eq!(read_now(&lock_dir, &mut read).len(), fit);
            assert_eq!(read.known.len(), fit);
        }
        let own = OwnBoard::create(&lock_dir).unwrap();
        own.write(&content).unwrap();
        let found = read_now(&lock_dir, &mut read);
        assert_eq!((found.len(), found[0].runs, read.known.len()), (fit, true, fit));
        let later = now_ms(directory.path()) + i64::try_from(BOARDS_KEPT_MS).unwrap() + 60_000;
        assert_eq!(read_boards(&lock_dir.dir, None, later, &mut read).unwrap().len(), 1);
        assert_eq!(fs::read_dir(&lock_dir.dir.path).unwrap().count(), 1);
    }

    /// What is no board of this version is passed over, at once, and left alone: torn, foreign and
    /// huge files, another version's, links, FIFOs, directories. A board beside them is found.
    #[test]
    fn files_that_are_no_boards_are_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = lock_dir(directory.path());
        let own = OwnBoard::create(&lock_dir).unwrap();
        own.write(br#"{"locks":[]}"#).unwrap();
        let text = fs::read(own.path()).unwrap();
        let daemon_dir = lock_dir.dir.path.clone();
        let put = |name: &str, bytes: &[u8]| fs::write(daemon_dir.join(format!("board-{name}")), bytes).unwrap();
        for length in 0..text.len() {
            assert_eq!(content_of(HEAD, &text[..length]), None, "{length}");
        }
        let mut forged = text.clone();
        *forged.last_mut().unwrap() ^= 1;
        for (name, bytes) in [
            ("torn", &text[..text.len() - 1]),
            ("forged", &forged),
            ("empty", b""),
            ("zeros", &[0; 100]),
            ("foreign", b"my notes"),
            ("length", format!("{HEAD}{:010} 00000000\n{{}}", u32::MAX).as_bytes()),
            ("version", String::from_utf8(text.clone()).unwrap().replace("board 1", "board 2").as_bytes()),
        ] {
            put(name, bytes);
        }
        File::create(daemon_dir.join("board-huge")).unwrap().set_len(1 << 30).unwrap();
        let outside = directory.path().join("outside");
        fs::write(&outside, &text).unwrap();
        std::os::unix::fs::symlink(&outside, daemon_dir.join("board-link")).unwrap();
        fs::hard_link(&outside, daemon_dir.join("board-second-name")).unwrap();
        fs::create_dir(daemon_dir.join("board-directory")).unwrap();
        nix::unistd::mkfifo(&daemon_dir.join("board-fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let before = fs::read_dir(&daemon_dir).unwrap().count();
        let found = read_now(&lock_dir, &mut ReadBoards::default());
        assert!(matches!(&found[..], [FoundBoard { runs: true, .. }]), "{found:?}");
        assert_eq!(fs::read_dir(&daemon_dir).unwrap().count(), before);
        assert_eq!(fs::read(&outside).unwrap(), text);
    }
}
