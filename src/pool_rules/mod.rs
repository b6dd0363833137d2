//! The rules about pools and their hosts that the daemon and the command must apply alike. They
//! keep no state: `daemon::pools` stores the settings.
//!
//! | file | answers |
//! |---|---|
//! | `host_list` | Is this host on that list of hosts? |
//! | `label_index` | Which members of a pool have this label? |
//! | `moved_member` | Is a member the same device in another pool, and which pause protects it? |

pub(crate) mod host_list;
pub(crate) mod label_index;
pub(crate) mod moved_member;
