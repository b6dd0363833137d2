//! What every module may use: clocks, mutexes, texts, and the numbers that people write. None of it
//! knows a lock.

pub(crate) mod budget;
pub(crate) mod cached;
pub(crate) mod checksum;
pub(crate) mod clock;
pub(crate) mod date_time;
pub(crate) mod direct;
pub(crate) mod duty_cycle;
pub(crate) mod host;
pub(crate) mod host_list;
pub(crate) mod human_values;
pub(crate) mod kept;
pub(crate) mod label_index;
pub(crate) mod moved_member;
pub(crate) mod name_pattern;
pub(crate) mod near_miss;
pub(crate) mod omit;
pub(crate) mod origin;
pub(crate) mod pem;
pub(crate) mod session_label;
pub(crate) mod shortage;
pub(crate) mod spawn;
pub(crate) mod sync;
pub(crate) mod time_namespace;
pub(crate) mod time_slice;
pub(crate) mod timeout_scale;
pub(crate) mod wall_clock;
pub(crate) mod wildcard;
pub(crate) mod worker;
