//! What needs a real browser: the page at `/`, which shows the locks, and the JavaScript client of
//! docs/reference/protocol.md.

mod actions;
mod chromium;
mod client;
mod commands;
mod daemons;
mod delays;
mod jobs;
mod lab;
mod members;
mod names;
mod notes;
mod page;
mod phone;
mod picture;
mod pools;
mod timeline;
