//! Real nodes converge again after missing writes or losing data.

mod exchange;
mod hints;
mod lost_disk;
mod restored_backup;
