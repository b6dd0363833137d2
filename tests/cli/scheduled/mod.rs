//! A year in service: if a scheduled job does not run, somebody is told.

mod alerts;
mod background;
mod backup;
mod check;
mod damage;
mod forget;
mod incidents;
mod interrupted;
mod keys;
mod older_daemon;
mod records;
mod rerun;
mod rules;
mod support;
mod turns;
mod year;
mod zones;
