//! Small tools that every module may use. Of the rest of this crate, they use only `limits`.
//!
//! | group | modules |
//! |---|---|
//! | reading the time | [`clock`], [`wall_clock`], [`time_namespace`] |
//! | threads, mutexes and blocking work | [`spawn`], [`sync`], [`worker`], [`cached`] |
//! | sharing CPU time and memory fairly | [`budget`], [`duty_cycle`], [`time_slice`] |
//! | parsing what people write | [`human_values`], [`date_time`], [`origin`], [`near_miss`] |
//! | matching and checking text | [`wildcard`], [`name_pattern`], [`checksum`] |
//! | this host, and its resources | [`host`], [`links`], [`shortage`] |
//! | what TLS and access control both know of a client | [`client_chain`] |
//! | switches for tests | [`omit`], [`timeout_scale`] |

pub(crate) mod budget;
pub(crate) mod cached;
pub(crate) mod checksum;
pub(crate) mod client_chain;
pub(crate) mod clock;
pub(crate) mod date_time;
pub(crate) mod duty_cycle;
pub(crate) mod host;
pub(crate) mod human_values;
pub(crate) mod links;
pub(crate) mod name_pattern;
pub(crate) mod near_miss;
pub(crate) mod omit;
pub(crate) mod origin;
pub(crate) mod shortage;
pub(crate) mod spawn;
pub(crate) mod sync;
pub(crate) mod time_namespace;
pub(crate) mod time_slice;
pub(crate) mod timeout_scale;
pub(crate) mod wall_clock;
pub(crate) mod wildcard;
pub(crate) mod worker;
