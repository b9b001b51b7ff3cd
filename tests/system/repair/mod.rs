//! Real nodes converge again after missing writes or losing data.

mod antientropy;
mod hints;
mod lost_disk;
mod restored_backup;
