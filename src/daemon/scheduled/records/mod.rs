//! The records of a name: when its last run began (`stamp`), how it ended (`run_end`), and whose it
//! was (`by_job`). They are in two small files in `.distrilock/`.

pub(crate) mod by_job;
pub(crate) mod run_end;
mod stamp;
mod stamp_text;
