//! A year in service: if a scheduled job does not run, somebody is told.

mod support;
mod turns;
