//! Finds and shows nodes by their names.

pub(crate) use starling_admin::{NodeNames, natural_order};
use starling_core::wire::client::MemberView;

/// Finds a member by exact name, or else by a case-insensitive match if there is exactly one.
pub(crate) fn find_member<'a>(
    members: impl Iterator<Item = &'a MemberView> + Clone,
    name: &str,
) -> Option<&'a MemberView> {
    let same = members.clone().find(|member| member.entry.name.as_str() == name);
    let mut alike = members.filter(|member| member.entry.name.as_str().eq_ignore_ascii_case(name));
    same.or_else(|| alike.next().filter(|_| alike.next().is_none()))
}
