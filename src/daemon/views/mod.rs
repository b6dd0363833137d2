//! Listings and snapshots of locks, as clients and people see them. This module only reads: the
//! worst that a mistake here can do is to show something that is not so.

pub(crate) mod conditions;
pub(crate) mod listing;
pub(crate) mod own_waits;
pub(crate) mod queue_position;
pub(crate) mod remote;
pub(crate) mod shard_cache;
pub(crate) mod snapshot;
pub(crate) mod waits;
pub(crate) mod watchers;
