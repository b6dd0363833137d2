//! A year in service: if a scheduled job does not run, somebody is told.

mod background;
mod support;
mod turns;
