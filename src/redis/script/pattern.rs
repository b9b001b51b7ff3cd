//! Lua 5.1's string patterns, matched within a [`Budget`].
//!
//! Lua's own matcher cannot be interrupted, and a short pattern such as `a*a*a*a*a*a*a*a*b` can keep it
//! backtracking for hours. `sandbox.lua` builds `find`, `match`, `gmatch` and `gsub` on this one instead.

use std::ops::Range;

use mlua::{Error, Result};

use super::budget::Budget;
use crate::limits::{NESTING_MAX, SCRIPT_BYTES_MAX};

const CAPTURES_MAX: usize = 32;

/// A set of bytes, as it is written in the pattern: `x`, `.`, `%d` or `[^%s,]`.
#[derive(Clone, Copy)]
struct Class<'a>(&'a [u8]);

#[derive(Clone, Copy)]
enum Item<'a> {
    One(Class<'a>),
    /// `*`, `+` or `?`.
    Greedy {
        class: Class<'a>,
        min: usize,
        max: usize,
    },
    /// `-`.
    Lazy(Class<'a>),
    Open(usize),
    Close(usize),
    /// `%1` to `%9`.
    BackReference(usize),
    /// `%bxy`.
    Balanced(u8, u8),
    /// `%f[set]`.
    Frontier(Class<'a>),
    End,
}

pub(super) struct Capture {
    pub(super) range: Range<usize>,
    /// Whether this is `()`, which captures a position instead of text.
    pub(super) is_position: bool,
}

/// Returns the first match that starts at or after `from`, and its captures.
pub(super) fn search(
    text: &[u8],
    pattern: &[u8],
    from: usize,
    budget: &Budget,
) -> Result<Option<(Range<usize>, Vec<Capture>)>> {
    budget.charge(pattern.len())?;
    let (pattern, last_start) = pattern.strip_prefix(b"^").map_or((pattern, text.len()), |rest| (rest, from));
    let (items, captures) = compile(pattern)?;
    let mut matcher = Matcher { text, captures, budget };
    for start in from..=last_start.min(text.len()) {
        if let Some(end) = matcher.run(&items, start, 0)? {
            return Ok(Some((start..end, matcher.captures)));
        }
    }
    Ok(None)
}

fn malformed(reason: &str) -> Error {
    Error::runtime(format!("malformed pattern ({reason})"))
}

fn compile(mut pattern: &[u8]) -> Result<(Vec<Item<'_>>, Vec<Capture>)> {
    if pattern.len() > SCRIPT_BYTES_MAX {
        return Err(malformed("too long"));
    }
    let (mut items, mut captures, mut open) = (Vec::new(), Vec::new(), Vec::new());
    while !pattern.is_empty() {
        let (item, rest) = match pattern {
            [b'(', ..] if captures.len() == CAPTURES_MAX => return Err(malformed("too many captures")),
            [b'(', rest @ ..] => {
                open.push(captures.len());
                captures.push(Capture { range: 0..0, is_position: rest.starts_with(b")") });
                (Item::Open(captures.len() - 1), rest)
            }
            [b')', rest @ ..] => (Item::Close(open.pop().ok_or_else(|| malformed("missing '('"))?), rest),
            [b'$'] => (Item::End, &[][..]),
            [b'%', b'b', left, right, rest @ ..] => (Item::Balanced(*left, *right), rest),
            [b'%', b'f', b'[', ..] => {
                Class::split(&pattern[2..]).map(|(class, rest)| (Item::Frontier(class), rest))?
            }
            [b'%', b'b' | b'f', ..] => return Err(malformed("incomplete '%b' or '%f'")),
            [b'%', digit @ b'0'..=b'9', rest @ ..] => match digit.checked_sub(b'1').map(usize::from) {
                Some(index) if index < captures.len() && !open.contains(&index) => {
                    (Item::BackReference(index), rest)
                }
                _ => return Err(malformed("invalid capture index")),
            },
            _ => match Class::split(pattern)? {
                (class, [b'*', rest @ ..]) => (Item::Greedy { class, min: 0, max: usize::MAX }, rest),
                (class, [b'+', rest @ ..]) => (Item::Greedy { class, min: 1, max: usize::MAX }, rest),
                (class, [b'?', rest @ ..]) => (Item::Greedy { class, min: 0, max: 1 }, rest),
                (class, [b'-', rest @ ..]) => (Item::Lazy(class), rest),
                (class, rest) => (Item::One(class), rest),
            },
        };
        items.push(item);
        pattern = rest;
    }
    if open.is_empty() { Ok((items, captures)) } else { Err(malformed("missing ')'")) }
}

impl Class<'_> {
    /// Splits off the class at the start of a pattern.
    fn split(pattern: &[u8]) -> Result<(Class<'_>, &[u8])> {
        let after = |at: usize| at + if pattern.get(at) == Some(&b'%') { 2 } else { 1 };
        let mut end = after(0);
        if pattern.starts_with(b"[") {
            // The first member does not close the set, even if it is `]`.
            end = after(if pattern.starts_with(b"[^") { 2 } else { 1 });
            while *pattern.get(end).ok_or_else(|| malformed("missing ']'"))? != b']' {
                end = after(end);
            }
            end += 1;
        }
        let (class, rest) = pattern.split_at_checked(end).ok_or_else(|| malformed("ends with '%'"))?;
        Ok((Class(class), rest))
    }

    fn contains(self, byte: u8) -> bool {
        match self.0 {
            b"." => true,
            [b'[', b'^', members @ .., b']'] => !is_member(members, byte),
            [b'[', members @ .., b']'] | members => is_member(members, byte),
        }
    }
}

fn is_member(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (is_match, rest) = match members {
            [] => return false,
            [b'%', letter, rest @ ..] => (matches_escape(*letter, byte), rest),
            [from, b'-', to, rest @ ..] => ((*from..=*to).contains(&byte), rest),
            [literal, rest @ ..] => (*literal == byte, rest),
        };
        if is_match {
            return true;
        }
        members = rest;
    }
}

/// Whether `%letter` matches `byte`. An upper-case letter negates its class.
fn matches_escape(letter: u8, byte: u8) -> bool {
    let is_in_class = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    is_in_class != letter.is_ascii_uppercase()
}

struct Matcher<'a> {
    text: &'a [u8],
    /// Backtracking need not undo these. Patterns have no alternatives, so a match passes every capture.
    captures: Vec<Capture>,
    budget: &'a Budget,
}

impl Matcher<'_> {
    /// Matches all of `items` at `at`, and returns where the match ends.
    fn run(&mut self, mut items: &[Item], mut at: usize, depth: usize) -> Result<Option<usize>> {
        if depth > NESTING_MAX {
            return Err(malformed("too many repetitions"));
        }
        while let Some(item) = items.split_off_first() {
            self.budget.charge(1)?;
            match *item {
                Item::Greedy { class, min, max } => {
                    let mut longest = 0;
                    while longest < max && self.accepts(class, at + longest)? {
                        longest += 1;
                    }
                    let mut lengths = (min..=longest).rev();
                    return lengths
                        .find_map(|length| self.run(items, at + length, depth + 1).transpose())
                        .transpose();
                }
                Item::Lazy(class) => loop {
                    match self.run(items, at, depth + 1)? {
                        None if self.accepts(class, at)? => at += 1,
                        result => return Ok(result),
                    }
                },
                Item::Open(index) => self.captures[index].range.start = at,
                Item::Close(index) => self.captures[index].range.end = at,
                Item::One(class) if self.accepts(class, at)? => at += 1,
                Item::BackReference(index) if self.repeats(index, at)? => {
                    at += self.captures[index].range.len()
                }
                Item::Balanced(left, right) if let Some(end) = self.balanced(left, right, at)? => at = end,
                Item::Frontier(class) if self.is_frontier(class, at)? => {}
                Item::End if at == self.text.len() => {}
                _ => return Ok(None),
            }
        }
        Ok(Some(at))
    }

    fn accepts(&self, class: Class, at: usize) -> Result<bool> {
        self.budget.charge(class.0.len().div_ceil(8))?;
        Ok(self.text.get(at).is_some_and(|byte| class.contains(*byte)))
    }

    fn repeats(&self, index: usize, at: usize) -> Result<bool> {
        let Capture { range, is_position } = &self.captures[index];
        self.budget.charge_bytes(range.len())?;
        Ok(!is_position && self.text[at..].starts_with(&self.text[range.clone()]))
    }

    fn balanced(&self, left: u8, right: u8, at: usize) -> Result<Option<usize>> {
        let Some(rest) = self.text[at..].strip_prefix(&[left]) else { return Ok(None) };
        let mut depth = 1;
        let length = rest.iter().position(|byte| {
            depth += if *byte == right { -1 } else { i32::from(*byte == left) };
            depth == 0
        });
        self.budget.charge(length.unwrap_or(rest.len()))?;
        Ok(length.map(|length| at + length + 2))
    }

    /// The text is treated as if it had a zero byte on either side.
    fn is_frontier(&self, class: Class, at: usize) -> Result<bool> {
        self.budget.charge_bytes(class.0.len())?;
        let contains = |byte: Option<&u8>| class.contains(byte.copied().unwrap_or(0));
        Ok(!contains(self.text[..at].last()) && contains(self.text.get(at)))
    }
}
