//! The versions of the data directory's format.

/// The data directory format that this release writes. Earlier ones are [migrated](crate::startup::migration).
pub(crate) const FORMAT: u32 = 15;

/// The formats that open. The numbers that are missing were never released.
pub(crate) const SUPPORTED_FORMATS: [u32; 12] = [1, 2, 3, 4, 5, 6, 8, 10, 11, 13, 14, FORMAT];

/// Formats 6 to 8 kept large records in this directory, next to the stores.
pub(crate) const LARGE_FOLDER: &str = "large";
