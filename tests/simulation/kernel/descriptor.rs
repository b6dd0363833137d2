//! Descriptor tables. An object is closed when no table and no message refers to it any more.

use std::cell::RefCell;
use std::rc::Rc;

use crate::file::OpenFile;
use crate::inode::unique_number;
use crate::socket::Socket;
use crate::{Errno, Result, thread};

/// A descriptor of the running process.
pub type Fd = i32;

/// What a descriptor refers to: an open file description (open(2)).
#[derive(Clone)]
pub enum Object {
    /// A standard stream. It is never ready.
    Null,
    /// A file or a directory.
    File(Rc<OpenFile>),
    /// A socket, a pipe or an inotify instance.
    Socket(Rc<Socket>),
}

/// The descriptors of a process.
pub struct Table {
    objects: RefCell<Vec<Option<Object>>>,
    /// The owner of process-associated locks.
    pub(crate) id: u64,
}

impl Default for Table {
    fn default() -> Self {
        Self { objects: RefCell::new(vec![Some(Object::Null); 3]), id: unique_number() }
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        self.numbers().into_iter().for_each(|fd| _ = self.close(fd));
    }
}

impl Table {
    fn close(&self, fd: Fd) -> Result<()> {
        let closed = self.objects.borrow_mut().get_mut(index(fd)).and_then(Option::take);
        if let Object::File(file) = closed.ok_or(Errno::EBADF)? {
            file.unlock_all(self.id);
        }
        Ok(())
    }

    /// Gives an object the lowest free number from `first` on.
    pub fn insert(&self, first: Fd, object: Object) -> Fd {
        let fd = (first..Fd::MAX).find(|fd| self.get(*fd).is_none()).expect("memory runs out first");
        let mut objects = self.objects.borrow_mut();
        let length = objects.len().max(index(fd) + 1);
        objects.resize(length, None);
        objects[index(fd)] = Some(object);
        fd
    }

    fn get(&self, fd: Fd) -> Option<Object> {
        self.objects.borrow().get(index(fd))?.clone()
    }

    /// The numbers in use.
    pub fn numbers(&self) -> Vec<Fd> {
        (0..).zip(&*self.objects.borrow()).filter_map(|(fd, object)| object.as_ref().map(|_| fd)).collect()
    }
}

fn index(fd: Fd) -> usize {
    usize::try_from(fd).unwrap_or(usize::MAX)
}

/// Gives the running process a descriptor for an object.
pub fn open(object: Object) -> Fd {
    thread::pid().descriptors().insert(0, object)
}

/// What a descriptor refers to.
pub fn object(fd: Fd) -> Result<Object> {
    thread::pid().descriptors().get(fd).ok_or(Errno::EBADF)
}

/// F_DUPFD of fcntl(2).
pub fn duplicate(fd: Fd, first: Fd) -> Result<Fd> {
    Ok(thread::pid().descriptors().insert(first, object(fd)?))
}

/// close(2).
pub fn close(fd: Fd) -> Result<()> {
    thread::pid().descriptors().close(fd)
}
