//! What the manual prints is run: the protocol's vectors and clients, and the examples.

mod clients;
mod console;
mod examples;
mod shell;
mod vectors;
