//! The house rules that a compiler does not check: which module may know what, what comments and
//! modules look like, and that ids, flags and versions have their counterparts in the catalog, the
//! documentation and the changelog.

mod addresses;
mod checks;
mod command;
mod counterparts;
mod direction;
mod graph;
mod manual;
mod shape;
mod sources;
mod wrappers;
