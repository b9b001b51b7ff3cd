//! Planted bugs in maps.

use starling_check::invariants::Invariant::Maps;

use super::OWN;
use crate::planted::profiles;

entries! {
    MapJoinsContext {
        name: "a stale replica joins an edit's context into the map, and so removes other fields",
        seen_in: OWN,
        profile: profiles::MAPS,
        checkers: &[Maps],
        budget: 100,
    }
    MapRemovesUnseen {
        name: "a map edit removes values that its client has not read",
        seen_in: OWN,
        profile: profiles::MAPS,
        checkers: &[Maps],
        budget: 50,
    }
    MapRemovalDeletesKey {
        name: "the removal of a field is executed as a delete of the key",
        seen_in: OWN,
        profile: profiles::MAPS,
        checkers: &[Maps],
        budget: 50,
    }
    MapFieldsShareAMark {
        name: "the fields of a restored map count as retries, and are removed together",
        seen_in: OWN,
        profile: profiles::MAPS,
        checkers: &[Maps],
        budget: 50,
    }
    MapEditsWhileBehind {
        name: "a stale replica commits the removal of a value that it does not have yet",
        seen_in: OWN,
        profile: profiles::MAPS,
        checkers: &[Maps],
        budget: 500,
    }
    MapsFlattened {
        name: "a plain put replaces all fields of a map",
        seen_in: OWN,
        profile: profiles::MAPS,
        checkers: &[Maps],
        budget: 200,
    }
}
