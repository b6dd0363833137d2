//! What every module may use: clocks, mutexes, texts, and the numbers that people write. None of it
//! knows a lock.

pub mod budget;
pub(crate) mod cached;
pub mod checksum;
pub mod clock;
pub mod direct;
pub mod host;
pub mod host_list;
pub mod human_values;
pub mod kept;
pub mod moment;
pub mod name_pattern;
pub mod omit;
pub mod origin;
pub mod pem;
pub mod session_label;
pub mod shortage;
pub mod sync;
pub(crate) mod time_namespace;
pub mod time_slice;
pub mod wall_clock;
pub mod wildcard;
pub(crate) mod worker;
