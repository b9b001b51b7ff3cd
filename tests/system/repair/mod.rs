//! Real nodes become equal again after they have missed writes or lost data.

mod exchange;
mod hints;
mod lost_disk;
mod restored_backup;
