//! What the manual prints is run: the protocol's vectors and clients, and the examples.

mod clients;
mod console;
mod examples;
mod rust_page;
mod rust_server;
mod shell;
mod vectors;
