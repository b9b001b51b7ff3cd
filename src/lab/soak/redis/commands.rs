//! Commands that use a key of each Redis type as a register. Its value is the string, the head of the list, or
//! the only member of the set or sorted set.

use std::fmt;

use starling_core::rng::Rng;

/// The number of a register, which also determines its type.
#[derive(Clone, Copy)]
pub(super) struct Key(pub(super) usize);

/// A command's effect on the register.
pub(super) enum Command {
    Read,
    Write(String),
    /// Writes or deletes, and returns the old value.
    Swap(Option<String>),
    /// Returns the old value.
    WriteIfAbsent(String),
}

enum Type {
    String,
    List,
    Set,
    SortedSet,
}

impl Key {
    fn kind(self) -> Type {
        match self.0 % 5 {
            0 | 1 => Type::String,
            2 => Type::List,
            3 => Type::Set,
            _ => Type::SortedSet,
        }
    }

    pub(super) fn read(self) -> String {
        match self.kind() {
            Type::String => format!("GET {self}"),
            Type::List => format!("LINDEX {self} 0"),
            Type::Set => format!("SRANDMEMBER {self}"),
            Type::SortedSet => format!("ZRANDMEMBER {self}"),
        }
    }

    pub(super) fn write(self, value: &str) -> String {
        match self.kind() {
            Type::String => format!("SET {self} {value}"),
            Type::List => format!("LPUSH {self} {value}"),
            Type::Set | Type::SortedSet => self.swap(value),
        }
    }

    fn swap(self, value: &str) -> String {
        let (take, add) = match self.kind() {
            Type::String => ("redis.call('GET', KEYS[1])", "'SET', KEYS[1]"),
            Type::List => ("redis.call('LPOP', KEYS[1])", "'LPUSH', KEYS[1]"),
            Type::Set => ("redis.call('SPOP', KEYS[1])", "'SADD', KEYS[1]"),
            Type::SortedSet => ("redis.call('ZPOPMIN', KEYS[1])[1]", "'ZADD', KEYS[1], 1"),
        };
        format!("EVAL \"local old = {take} redis.call({add}, ARGV[1]) return old\" 1 {self} {value}")
    }

    /// Returns an inline command and its meaning.
    pub(super) fn random_command(self, value: String, rng: &mut Rng) -> (String, Command) {
        match (rng.index(7), self.kind()) {
            (0, Type::String) => (format!("GETSET {self} {value}"), Command::Swap(Some(value))),
            (1, Type::String) => (format!("GETDEL {self}"), Command::Swap(None)),
            (1, Type::Set) => (format!("SPOP {self}"), Command::Swap(None)),
            (2, Type::String) => (format!("SET {self} {value} NX GET"), Command::WriteIfAbsent(value)),
            (0 | 3, _) => (self.write(&value), Command::Write(value)),
            (1 | 2 | 4, _) => (self.swap(&value), Command::Swap(Some(value))),
            _ => (self.read(), Command::Read),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "redis{}", self.0)
    }
}
