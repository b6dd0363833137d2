//! The board: a file in `.distrilock/` in which a daemon shows the other daemons of the directory
//! what it holds, so that each of them can say who holds a lock (docs/internals/decisions/0024).
//! Nothing is granted or refused because of it.
//!
//! A board is locked for as long as its daemon lives, and the kernel, or the file server, drops
//! that lock with the process: a board that nobody has locked says what was last known. It is
//! written in place as a whole, and is a JSON object (`framed_text`). So a reader can tell a torn
//! board, and anything that is no board of its version. What the object means is not known here.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::fs;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;

use crate::base::kept::Kept;
use crate::base::shortage::is_shortage;
use crate::daemon::storage::daemon_dir::framed_text::{content_of, head_bytes, text};
use crate::daemon::storage::daemon_dir::{BOARD_PREFIX, OwnedFile, SharedFile, is_no_file, reread, timestamp_ms};
use crate::daemon::storage::lock_directory::Files;
use crate::daemon::storage::ranges::ALL;
use crate::limits::{BOARD_BYTES_MAX, BOARDS_BYTES_MAX, BOARDS_KEPT_MAX, BOARDS_KEPT_MS, BOARDS_MAX};
use distrilock_engine::Mode;

/// The size of the longest board with its first line.
const FILE_BYTES_MAX: usize = BOARD_BYTES_MAX + head_bytes(HEAD);

/// How every board begins. A version follows.
const MAGIC: &str = "distrilock board ";

/// What this version begins with.
const HEAD: &str = "distrilock board 1 ";

/// How the name of a dead daemon's board ends once its holds are in the history.
const REPORTED_SUFFIX: &str = "-reported";

/// What comes before that, and before the time of the death: renaming sets the change time anew.
const DIED_INFIX: &str = "-died";

/// How often a board is read that seems to be written just then.
const READ_ATTEMPTS: u32 = 4;

/// What a daemon shows on its board.
pub(crate) trait BoardContent: Sized {
    /// Reads what others have written, who may have written anything.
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
    /// What it shows.
    pub(crate) board: Arc<C>,
    /// Whether its daemon runs.
    pub(crate) runs: bool,
    /// How long ago it was written, in milliseconds.
    pub(crate) age_ms: u64,
    /// For how long after that its daemon lived, in milliseconds, if its death was noted.
    pub(crate) lived_ms: u64,
}

/// The board of a daemon that has died.
#[derive(Debug)]
pub(crate) struct OrphanedBoard<C> {
    /// What it shows.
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
    written: (i64, i64),
    board: Arc<C>,
}

/// What was found in a file.
struct BoardFile<C> {
    file: SharedFile,
    name: String,
    bytes: usize,
    written: (i64, i64),
    runs: bool,
    /// When its daemon died, on the clock that stamps files, if its keeper has noted that.
    died_ms: Option<i64>,
    /// `None` if the file is no board, or was read while it was written.
    board: Option<Arc<C>>,
    /// Whether it is one of ours, whatever is left of it.
    is_ours: bool,
    /// There was no room for what it shows.
    is_left_out: bool,
}

impl<C> BoardFile<C> {
    fn written_ms(&self) -> i64 {
        timestamp_ms(self.written.0, self.written.1)
    }

    /// The last time at which its daemon is known to have lived.
    fn alive_ms(&self) -> i64 {
        self.written_ms().max(self.died_ms.unwrap_or(i64::MIN))
    }

    /// Whether a running daemon has written what could not be read.
    fn is_missed(&self) -> bool {
        self.runs && self.is_ours && self.bytes > 0 && self.board.is_none()
    }
}

impl OwnBoard {
    /// Replaces what it shows: at most [`BOARD_BYTES_MAX`].
    ///
    /// # Errors
    /// If it cannot be written.
    pub(crate) fn write(&self, content: &[u8]) -> io::Result<()> {
        self.0.file.write_all_at(&text(HEAD, content), 0)
    }

    /// Whether others still find it, and see that this daemon lives.
    #[must_use]
    pub(crate) fn is_valid(&self, files: &Files) -> bool {
        files.epoch() == self.0.epoch && self.0.file.is_linked()
    }

    /// Where it is.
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

impl Files {
    /// Creates a board of this daemon, and locks it.
    ///
    /// # Errors
    /// If it cannot be created or locked.
    pub(crate) fn create_board(&self) -> io::Result<OwnBoard> {
        let owned = OwnedFile::create(&self.dir, None, BOARD_PREFIX, self.epoch())?;
        owned.keep_as(Some(Kept::Board));
        Ok(OwnBoard(owned))
    }

    /// The boards of other daemons: first of those that run, then of those that do not, which are
    /// kept for a while. `now_ms` is the time on the clock that stamps files; `read` has the boards
    /// that were read before.
    ///
    /// # Errors
    /// If the system has no resources just now.
    pub(crate) fn boards<C: BoardContent>(
        &self,
        own: Option<&OwnBoard>,
        now_ms: i64,
        read: &mut ReadBoards<C>,
    ) -> io::Result<Vec<FoundBoard<C>>> {
        let mut opened: Vec<BoardFile<C>> = Vec::new();
        let mut unread = 0;
        let mut failed = |error: io::Error| {
            unread += usize::from(!is_no_file(&error) && error.kind() != io::ErrorKind::FileTooLarge);
            if is_shortage(&error) { Err(error) } else { Ok(()) }
        };
        let names = self.board_names(own).or_else(|error| failed(error).map(|()| Vec::new()))?;
        let beyond = names.len().saturating_sub(BOARDS_MAX);
        for name in names.into_iter().take(BOARDS_MAX) {
            self.open_board(name).map(|one| opened.push(one)).or_else(&mut failed)?;
        }
        opened.sort_by_key(|found| (!found.runs, Reverse(found.alive_ms())));
        let (mut found, mut bytes_left) = (Vec::new(), BOARDS_BYTES_MAX);
        for mut one in opened {
            one.read_with_retries(&mut bytes_left, read).map(|()| found.push(one)).or_else(&mut failed)?;
        }
        read.unread = unread + beyond + found.iter().filter(|found| found.is_missed()).count();
        read.known.retain(|name, _| found.iter().any(|found| found.name == *name && !found.is_left_out));
        let mut kept = 0;
        let mut boards = Vec::new();
        for found in found {
            let age_ms = u64::try_from(now_ms.saturating_sub(found.written_ms())).unwrap_or(0);
            let lived_ms = found.alive_ms().abs_diff(found.written_ms()).min(age_ms);
            let BoardFile { file, name, runs, board, is_ours, is_left_out, .. } = found;
            let counts = board.is_some() || is_ours && is_left_out;
            let is_old = age_ms - lived_ms > BOARDS_KEPT_MS || counts && kept >= BOARDS_KEPT_MAX;
            let says_nothing = board.as_ref().is_some_and(|board| board.is_empty());
            if !runs && is_ours && (is_old || says_nothing) {
                // Nobody else is removing it right now, and its daemon is gone.
                if file.lock_range(Mode::Exclusive, ALL).unwrap_or(false) {
                    self.dir.remove(&name);
                }
                continue;
            }
            kept += usize::from(!runs && counts);
            boards.extend(board.map(|board| FoundBoard { board, runs, age_ms, lived_ms }));
        }
        Ok(boards)
    }

    /// The boards of dead daemons that `is_wanted` chooses, each only once among all daemons of the
    /// directory: whoever renames it gets it. It still says what was last known. A board that
    /// cannot be read or renamed now is left for the next time.
    pub(crate) fn claim_orphaned_boards<C: BoardContent>(
        &self,
        is_wanted: impl Fn(&C) -> bool,
    ) -> Vec<OrphanedBoard<C>> {
        let folder = &self.dir.path;
        let mut bytes_left = BOARDS_BYTES_MAX;
        let claim = |name: String| {
            let mut found: BoardFile<C> = self.open_board(name).ok().filter(|found| !found.runs)?;
            found.read(&mut bytes_left, &mut ReadBoards::default()).ok()?;
            let board = found.board.take().filter(|board| !board.is_empty() && is_wanted(board))?;
            let now_ms = self.time_ms().ok()?;
            let ago_ms = |at_ms: i64| u64::try_from(now_ms.saturating_sub(at_ms)).unwrap_or(0);
            let died_ago_ms = found.died_ms.map(ago_ms);
            let died = found.died_ms.map(|died_ms| format!("{DIED_INFIX}{died_ms}")).unwrap_or_default();
            fs::rename(folder.join(&found.name), folder.join(format!("{}{died}{REPORTED_SUFFIX}", found.name))).ok()?;
            Some(OrphanedBoard { board, age_ms: ago_ms(found.written_ms()), died_ago_ms })
        };
        let names = self.board_names(None).unwrap_or_default();
        names.into_iter().take(BOARDS_MAX).filter(|name| !name.ends_with(REPORTED_SUFFIX)).filter_map(claim).collect()
    }

    /// Removes the board that the previous process has handed over.
    pub(crate) fn remove_board(&self, name: &str) {
        if name.starts_with(BOARD_PREFIX) && !name.contains('/') {
            self.dir.remove(name);
        }
    }

    fn board_names(&self, own: Option<&OwnBoard>) -> io::Result<Vec<String>> {
        let names = self.dir.names(&[BOARD_PREFIX])?.into_iter();
        Ok(names.filter(|name| own.is_none_or(|own| own.name() != name)).collect())
    }

    fn open_board<C>(&self, name: String) -> io::Result<BoardFile<C>> {
        let file = self.dir.open(&name)?;
        let metadata = file.metadata()?;
        let bytes = usize::try_from(metadata.size()).ok().filter(|bytes| *bytes <= FILE_BYTES_MAX);
        let bytes = bytes.ok_or(io::ErrorKind::FileTooLarge)?;
        let written = (metadata.mtime(), metadata.mtime_nsec());
        // Asked before it is read: a daemon that ends in between has written what is read.
        let runs = file.is_locked(ALL)?;
        // Looked at after that: the keeper notes the death before it unlocks the board.
        let died_ms = if runs { None } else { death_ms(&file, &name) };
        Ok(BoardFile {
            file,
            name,
            bytes,
            written,
            runs,
            died_ms,
            board: None,
            is_ours: bytes == 0,
            is_left_out: false,
        })
    }
}

/// When a board's daemon died, on the clock that stamps files, if its keeper has noted that.
fn death_ms(board: &SharedFile, name: &str) -> Option<i64> {
    if let Some(name) = name.strip_suffix(REPORTED_SUFFIX) {
        return name.rsplit_once(DIED_INFIX)?.1.parse().ok();
    }
    board.noted_death_ms()
}

impl<C: BoardContent> BoardFile<C> {
    /// Reads it again if it is torn. What is known from before is the last resort, since it can be
    /// of any age.
    fn read_with_retries(&mut self, bytes_left: &mut usize, read: &mut ReadBoards<C>) -> io::Result<()> {
        let room = *bytes_left;
        let attempt = |earlier: u32| -> io::Result<_> {
            if earlier > 0 {
                let metadata = self.file.metadata()?;
                let size = usize::try_from(metadata.size()).unwrap_or(usize::MAX);
                self.written = (metadata.mtime(), metadata.mtime_nsec());
                (self.bytes, *bytes_left) = (size.min(FILE_BYTES_MAX), room);
            }
            self.read(bytes_left, read)?;
            Ok((!self.is_missed() || self.is_left_out).then_some(()))
        };
        reread(READ_ATTEMPTS, attempt)?;
        if self.board.is_none() && self.is_ours && self.bytes > 0 && !self.is_left_out {
            self.board = read.known.get(&self.name).map(|known| Arc::clone(&known.board));
        }
        Ok(())
    }

    /// Reads what it shows, unless that is known, or there is no room for it: what is known takes
    /// room as well.
    fn read(&mut self, bytes_left: &mut usize, read: &mut ReadBoards<C>) -> io::Result<()> {
        self.is_left_out = self.bytes > *bytes_left;
        let known = read.known.get(&self.name);
        if let Some(known) = known.filter(|known| known.written == self.written && !self.is_left_out) {
            *bytes_left -= self.bytes;
            (self.board, self.is_ours) = (Some(Arc::clone(&known.board)), true);
            return Ok(());
        }
        let mut content = vec![0; if self.is_left_out { MAGIC.len() } else { self.bytes }];
        self.file.fill(&mut content, 0)?;
        self.is_ours |= content.starts_with(MAGIC.as_bytes());
        if self.is_left_out || self.bytes == 0 {
            return Ok(());
        }
        *bytes_left -= self.bytes;
        self.board = content_of(HEAD, &content).and_then(C::read).map(Arc::new);
        if let Some(board) = self.board.clone() {
            read.known.insert(self.name.clone(), ReadBoard { written: self.written, board });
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

    fn files(directory: &Path) -> Files {
        Files::new(directory.to_owned())
    }

    fn now_ms(directory: &Path) -> i64 {
        files(directory).time_ms().unwrap()
    }

    fn look(files: &Files, read: &mut ReadBoards<String>) -> Vec<FoundBoard<String>> {
        files.boards(None, now_ms(files.directory()), read).unwrap()
    }

    /// A board is read by others while its daemon lives and afterwards, and it is known which of
    /// both it is. Its own daemon does not read it.
    #[test]
    fn a_board_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let files = files(directory.path());
        let (own, mut read) = (files.create_board().unwrap(), ReadBoards::default());
        assert!(look(&files, &mut read).is_empty(), "an empty board says nothing");
        own.write(b"one").unwrap();
        let found = look(&files, &mut read);
        let [FoundBoard { board, runs: true, age_ms, .. }] = &found[..] else { panic!("{found:?}") };
        assert!(*age_ms < 60_000 && **board == "one", "{found:?}");
        assert!(files.boards(Some(&own), 0, &mut read).unwrap().is_empty());
        own.write(b"2").unwrap();
        // The clock of the file system may not have moved on.
        let found = look(&files, &mut ReadBoards::default());
        assert!(*found[0].board == "2" && own.is_valid(&files));
        drop(own);
        // A process that another test has just started may have the file open until it runs its
        // program.
        let is_over = |_: &u32| {
            let found = look(&files, &mut ReadBoards::default());
            std::thread::sleep(std::time::Duration::from_millis(5));
            matches!(&found[..], [FoundBoard { runs: false, .. }])
        };
        assert!((0..2000).find(is_over).is_some(), "a board whose daemon is gone seems to have one");
    }

    /// A board grows after a reader has learnt its size, and is later torn for good.
    #[test]
    fn an_earlier_reading_counts_only_if_the_board_stays_torn() {
        let directory = tempfile::tempdir().unwrap();
        let files = files(directory.path());
        let (own, mut read) = (files.create_board().unwrap(), ReadBoards::default());
        let date = |seconds| own.0.file.set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds));
        own.write(b"first").and_then(|()| date(1)).unwrap();
        look(&files, &mut read);
        own.write(b"second").and_then(|()| date(2)).unwrap();
        let mut opened = files.open_board(own.name().to_owned()).unwrap();
        own.write(b"the third").and_then(|()| date(3)).unwrap();
        opened.read_with_retries(&mut 1000, &mut read).unwrap();
        assert_eq!((opened.board.unwrap().as_str(), opened.written), ("the third", (3, 0)));
        own.0.file.set_len(HEAD.len() as u64).unwrap();
        assert_eq!(*look(&files, &mut read)[0].board, "the third");
    }

    /// A board whose daemon is gone is removed after a day, or if there are too many, or if it says
    /// nothing. A board of a daemon that runs never is.
    #[test]
    fn boards_do_not_pile_up() {
        let directory = tempfile::tempdir().unwrap();
        let files = files(directory.path());
        let count = || fs::read_dir(&files.dir.path).unwrap().count();
        let own = files.create_board().unwrap();
        own.write(b"a").unwrap();
        for _ in 0..BOARDS_KEPT_MAX + 3 {
            files.create_board().unwrap().write(b"a").unwrap();
        }
        files.create_board().unwrap().write(b"{}").unwrap();
        let mut read = ReadBoards::default();
        assert_eq!(look(&files, &mut read).len(), 1 + BOARDS_KEPT_MAX);
        assert_eq!(count(), 1 + BOARDS_KEPT_MAX);
        let later = now_ms(directory.path()) + i64::try_from(BOARDS_KEPT_MS).unwrap() + 60_000;
        assert_eq!(files.boards(None, later, &mut read).unwrap().len(), 1);
        assert_eq!(count(), 1);
        fs::remove_file(own.path()).unwrap();
        assert!(!own.is_valid(&files));
    }

    /// A daemon dies after its board has been the same for three days. The board is kept, and says
    /// until when the daemon lived, both before and after its holds are reported.
    #[test]
    fn a_board_is_dated_by_the_death() {
        let directory = tempfile::tempdir().unwrap();
        let files = files(directory.path());
        files.dir.create().unwrap();
        let path = files.dir.path.join("board-1");
        fs::write(&path, text(HEAD, b"a")).unwrap();
        let board = File::options().write(true).open(&path).unwrap();
        board
            .set_modified(std::time::SystemTime::now() - std::time::Duration::from_millis(3 * BOARDS_KEPT_MS))
            .unwrap();
        note_death(board.into());
        let later = now_ms(directory.path()) + 60_000;
        let lived_ms = || files.boards::<String>(None, later, &mut ReadBoards::default()).unwrap()[0].lived_ms;
        let before = lived_ms();
        assert!(before.abs_diff(3 * BOARDS_KEPT_MS) < 60_000, "{before}");
        assert_eq!(files.claim_orphaned_boards(|_: &String| true).len(), 1);
        assert_eq!(lived_ms(), before);
        assert!(files.claim_orphaned_boards(|_: &String| true).is_empty());
    }

    /// There is room for so many bytes of boards, those that were read before included. Boards of
    /// daemons that run come first, and those for which there is no room are removed like others.
    #[test]
    fn there_is_room_for_so_much() {
        let directory = tempfile::tempdir().unwrap();
        let files = files(directory.path());
        let content = vec![b'x'; BOARD_BYTES_MAX];
        let fit = BOARDS_BYTES_MAX / text(HEAD, &content).len();
        for _ in 0..fit + 2 {
            files.create_board().unwrap().write(&content).unwrap();
        }
        let mut read = ReadBoards::default();
        for _ in 0..3 {
            assert_eq!(look(&files, &mut read).len(), fit);
            assert_eq!(read.known.len(), fit);
        }
        let own = files.create_board().unwrap();
        own.write(&content).unwrap();
        let found = look(&files, &mut read);
        assert_eq!((found.len(), found[0].runs, read.known.len()), (fit, true, fit));
        let later = now_ms(directory.path()) + i64::try_from(BOARDS_KEPT_MS).unwrap() + 60_000;
        assert_eq!(files.boards(None, later, &mut read).unwrap().len(), 1);
        assert_eq!(fs::read_dir(&files.dir.path).unwrap().count(), 1);
    }

    /// What is no board of this version is passed over, at once, and left alone: torn, foreign and
    /// huge files, another version's, links, FIFOs, directories. A board beside them is found.
    #[test]
    fn what_is_no_board() {
        let directory = tempfile::tempdir().unwrap();
        let files = files(directory.path());
        let own = files.create_board().unwrap();
        own.write(br#"{"locks":[]}"#).unwrap();
        let text = fs::read(own.path()).unwrap();
        let folder = files.dir.path.clone();
        let put = |name: &str, bytes: &[u8]| fs::write(folder.join(format!("board-{name}")), bytes).unwrap();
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
        File::create(folder.join("board-huge")).unwrap().set_len(1 << 30).unwrap();
        let outside = directory.path().join("outside");
        fs::write(&outside, &text).unwrap();
        std::os::unix::fs::symlink(&outside, folder.join("board-link")).unwrap();
        fs::hard_link(&outside, folder.join("board-second-name")).unwrap();
        fs::create_dir(folder.join("board-directory")).unwrap();
        nix::unistd::mkfifo(&folder.join("board-fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let before = fs::read_dir(&folder).unwrap().count();
        let found = look(&files, &mut ReadBoards::default());
        assert!(matches!(&found[..], [FoundBoard { runs: true, .. }]), "{found:?}");
        assert_eq!(fs::read_dir(&folder).unwrap().count(), before);
        assert_eq!(fs::read(&outside).unwrap(), text);
    }
}
