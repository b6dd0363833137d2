//! Stands in for tokio. Its `sync` needs no runtime, and is the real one.

pub mod net;
pub mod runtime;
pub mod time;

pub use runtime::spawn;
pub use tokio::{select as real_select, sync};

/// The real macro chooses among ready branches by a generator that cannot be seeded.
#[macro_export]
macro_rules! select {
    (biased; $($branches:tt)*) => { $crate::real_select! { biased; $($branches)* } };
    ($($branches:tt)*) => { $crate::real_select! { biased; $($branches)* } };
}

pub mod task {
    pub use crate::runtime::JoinHandle;
    pub use tokio::task::yield_now;

    pub fn spawn_blocking(work: impl FnOnce() + Send + 'static) {
        kernel::thread::spawn(kernel::thread::pid(), "blocking", work);
    }
}

pub mod io {
    pub use tokio::io::Interest;

    pub mod unix {
        pub use crate::net::AsyncFd;
    }
}

pub mod signal {
    pub mod unix {
        use std::future::poll_fn;
        use std::task::Poll;

        pub use tokio::signal::unix::SignalKind;

        pub struct Signal(SignalKind);

        pub fn signal(kind: SignalKind) -> std::io::Result<Signal> {
            Ok(Signal(kind))
        }

        impl Signal {
            pub async fn recv(&mut self) -> Option<()> {
                poll_fn(|context| match kernel::thread::pid().take_signal(self.0.as_raw_value(), context.waker()) {
                    true => Poll::Ready(Some(())),
                    false => Poll::Pending,
                })
                .await
            }
        }
    }
}
