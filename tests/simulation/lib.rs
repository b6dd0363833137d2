//! The simulation is the program in `src`. Cargo.toml says why this library exists.
