//! Listings and snapshots of locks, as clients and people see them. This module only reads, and
//! exclusion does not depend on it. But a mistake here can do more than show something that is not
//! so: the deadlock detector refuses requests on the evidence of [`waits`], and a scheduled run is
//! skipped if a listed holder shows that another one is under way
//! (`session::queries::stamps`).

pub(crate) mod conditions;
pub(crate) mod listing;
pub(crate) mod own_waits;
pub(crate) mod queue_position;
pub(crate) mod remote;
pub(crate) mod shard_cache;
pub(crate) mod snapshot;
pub(crate) mod waits;
pub(crate) mod watchers;
