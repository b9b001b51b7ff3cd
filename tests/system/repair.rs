//! Real nodes converge again after missing writes or losing data.

mod antientropy;
mod forked_cluster;
mod hints;
mod lost_disk;
mod restored_backup;
