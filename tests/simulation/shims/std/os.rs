//! `std::os`.

/// Defines a type that owns a descriptor.
#[macro_export]
macro_rules! descriptor_type {
    ($name:ident) => {
        #[derive(Debug)]
        pub struct $name($crate::os::fd::OwnedFd);

        impl $name {
            pub fn try_clone(&self) -> std::io::Result<Self> {
                self.0.try_clone().map(Self)
            }

            pub fn set_nonblocking(&self, _: bool) -> std::io::Result<()> {
                Ok(())
            }
        }

        impl $crate::os::fd::AsFd for $name {
            fn as_fd(&self) -> $crate::os::fd::BorrowedFd<'_> {
                $crate::os::fd::AsFd::as_fd(&self.0)
            }
        }

        impl From<$crate::os::fd::OwnedFd> for $name {
            fn from(descriptor: $crate::os::fd::OwnedFd) -> Self {
                Self(descriptor)
            }
        }

        impl From<$name> for $crate::os::fd::OwnedFd {
            fn from(owner: $name) -> Self {
                owner.0
            }
        }
    };
}

pub mod fd {
    use std::io;
    use std::marker::PhantomData;
    use std::sync::Arc;

    pub use std::os::fd::RawFd;

    #[derive(Debug)]
    pub struct OwnedFd(pub RawFd);

    #[derive(Clone, Copy, Debug)]
    pub struct BorrowedFd<'a>(RawFd, PhantomData<&'a OwnedFd>);

    pub trait AsFd {
        fn as_fd(&self) -> BorrowedFd<'_>;
    }

    pub trait AsRawFd {
        fn as_raw_fd(&self) -> RawFd;
    }

    impl OwnedFd {
        pub fn try_clone(&self) -> io::Result<Self> {
            self.as_fd().try_clone_to_owned()
        }
    }

    impl Drop for OwnedFd {
        fn drop(&mut self) {
            kernel::thread::maybe_preempt();
            kernel::descriptor::close(self.0).expect("only its owner closes a descriptor");
        }
    }

    impl BorrowedFd<'_> {
        pub const fn of(fd: RawFd) -> Self {
            Self(fd, PhantomData)
        }

        pub fn try_clone_to_owned(&self) -> io::Result<OwnedFd> {
            Ok(OwnedFd(kernel::descriptor::duplicate(self.0, 0)?))
        }
    }

    impl<T: AsFd> AsRawFd for T {
        fn as_raw_fd(&self) -> RawFd {
            self.as_fd().0
        }
    }

    macro_rules! as_fd {
        ($([$($generics:tt)*] $type:ty: $number:expr;)*) => {$(
            impl<$($generics)*> AsFd for $type {
                fn as_fd(&self) -> BorrowedFd<'_> {
                    let number: fn(&Self) -> RawFd = $number;
                    BorrowedFd::of(number(self))
                }
            }
        )*};
    }

    as_fd! {
        [] OwnedFd: |owned| owned.0;
        [] BorrowedFd<'_>: |borrowed| borrowed.0;
        [] io::Stdin: |_| 0;
        [] io::Stderr: |_| 2;
        [T: AsFd] &T: |inner| T::as_raw_fd(inner);
        [T: AsFd] &mut T: |inner| T::as_raw_fd(inner);
        [T: AsFd] Arc<T>: |inner| T::as_raw_fd(inner);
    }
}

pub mod unix {
    // The simulated types have the methods of the extension traits themselves.
    pub use std::os::unix::{ffi, fs};

    pub mod net {
        pub use crate::net::{UnixDatagram, UnixListener, UnixStream};
    }
}
