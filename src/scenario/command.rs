//! The node and network commands shared by the lab's prompt and by scenarios.
//!
//! ```text
//! partition n1,n2 | n3,n4,n5      partition the groups; a single group is isolated from all other nodes
//! cut n1 > n2                     drop traffic from n1 to n2; <> for both directions
//! delay 50ms 10ms n1 > n2         delay by 50 ms ± 10 ms; applies to every link if none is given
//! loss 5% n1 <> n2                drop 5 % of datagrams; likewise duplicate and reorder
//! rtt 40ms east <> west           set the round-trip time between two zones
//! heal                            remove all network faults
//! kill n1                         SIGKILL; likewise restart, pause (SIGSTOP) and resume
//! wipe n1                         SIGKILL and delete its data; restart then rebuilds it
//! backup n1                       copy its data; restore n1 kills the node and puts the copy back
//! add n6                          start a new node, which joins the cluster
//! leave n2                        n2 hands over its data and exits
//! remove n3                       permanently remove n3, which must be down
//! replace n3 n6                   a new node takes over n3's slots
//! replicas 5                      change the number of replicas per key
//! ```

use std::time::Duration;

use starling_core::ring::Zone;
use starling_core::ring::edit::RingEdit;
use starling_core::ring::replicas::Replicas;
use starling_core::units::{self, Bare, Kind};

use super::zones::{self, Zones};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Show the process state, health and faults of every node.
    Status,
    /// Drop all traffic between the groups.
    Partition(Vec<Vec<String>>),
    /// Change the faults on some links.
    Fault(Links, FaultChange),
    /// Set the round-trip time between these pairs of zones, in milliseconds.
    RoundTrip(Vec<(Zone, Zone)>, u32),
    /// Remove all network faults.
    Heal,
    /// SIGKILL.
    Kill(Vec<String>),
    /// SIGKILL, then delete the node's data. At its next start it rebuilds from the other replicas.
    Wipe(Vec<String>),
    /// Copy the node's data directory.
    Backup(Vec<String>),
    /// SIGKILL, then replace the node's data with the last backup.
    Restore(Vec<String>),
    /// Start the nodes, shutting them down cleanly first if they are running.
    Restart(Vec<String>),
    /// SIGSTOP.
    Pause(Vec<String>),
    /// SIGCONT.
    Resume(Vec<String>),
    /// Shifts the wall clocks of these nodes by this many milliseconds.
    Clock(Vec<String>, i64),
    /// Start a new node, which joins the cluster. It gets the next number unless a name is given.
    Add(Option<String>, Option<Zone>),
    /// Make running members hand over their data and exit.
    Leave(Vec<String>),
    /// Remove members that are down.
    Remove(Vec<String>),
    /// Remove members that are down, accepting the loss of any data that only they had (`--data-lost`).
    GiveUp(Vec<String>),
    /// Start a new node that takes over a member's slots. It gets the next number unless a name is given.
    Replace(String, Option<String>),
    /// Change the replication factor.
    Replicas(Replicas),
    /// Wait until all running nodes see each other and no ring change is in progress.
    Wait(Duration),
    /// Stop all nodes and the lab.
    Stop,
}

/// Directed links between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Links {
    All,
    /// From each node in `from` to each node in `to`.
    Between {
        from: Vec<String>,
        to: Vec<String>,
        /// Whether the opposite direction is included.
        both: bool,
    },
}

/// A change to one kind of fault on a link. The link's other faults are unaffected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultChange {
    /// Drop every datagram.
    Cut,
    Delay {
        mean_ms: u32,
        /// The maximum deviation from the mean, in either direction.
        jitter_ms: u32,
    },
    /// Drop this fraction of datagrams, in thousandths.
    Loss(u16),
    /// Send this fraction of datagrams twice, in thousandths.
    Duplicate(u16),
    /// Deliver this fraction of datagrams out of order, in thousandths.
    Reorder(u16),
}

/// Every verb of [`Command`] with its usage and meaning, for help and completion.
pub const VERBS: &[(&str, &str, &str)] = &[
    ("status", "status", "show processes, health and faults"),
    ("partition", "partition n1,n2 | n3,n4,n5", "drop all traffic between the groups"),
    ("cut", "cut n1 > n2", "drop traffic from n1 to n2 (<> for both directions)"),
    ("delay", "delay 50ms [10ms] [n1 > n2]", "add latency and jitter; on all links unless one is named"),
    ("loss", "loss 5% [n1 > n2]", "drop this share of datagrams; 0% turns it off"),
    ("duplicate", "duplicate 5% [n1 > n2]", "send this share of datagrams twice"),
    ("reorder", "reorder 5% [n1 > n2]", "deliver this share of datagrams out of order"),
    ("rtt", "rtt 40ms [east <> west]", "set the round-trip time between two zones, or between all"),
    ("heal", "heal", "remove all network and client faults"),
    ("kill", "kill n2", "send SIGKILL"),
    ("wipe", "wipe n2", "kill the node and delete its data; restart rebuilds it"),
    ("backup", "backup n2", "copy the node's data directory"),
    ("restore", "restore n2", "kill the node and put the copy back; restart detects that and recovers it"),
    ("restart", "restart n2", "start the node, stopping it gracefully first if it is running"),
    ("pause", "pause n2", "send SIGSTOP"),
    ("resume", "resume n2", "send SIGCONT"),
    ("clock", "clock n2 +1h", "set the node's wall clock forward (+) or back (-)"),
    ("add", "add [n6] [zone=east]", "start a new node, which joins the cluster"),
    ("leave", "leave n2", "make the node hand over its data and exit"),
    (
        "remove",
        "remove n3 [--data-lost]",
        "remove a stopped node permanently; --data-lost if too few replicas remain",
    ),
    ("replace", "replace n3 [n6]", "start a new node that takes over the slots of n3"),
    ("replicas", "replicas 5", "change the number of replicas per key (1 to 7)"),
    ("wait", "wait [30s]", "wait until all running nodes see each other and membership changes are done"),
    ("stop", "stop", "stop the nodes and exit; a lab without --dir is deleted"),
];

const CLOCK_SHIFT_MAX: Duration = Duration::from_secs(35 * 24 * 3_600);

/// The default timeout of `wait`.
pub const WAIT_DEFAULT: Duration = Duration::from_secs(60);

const DELAY_MAX: Duration = Duration::from_secs(3_600);

impl Command {
    /// Whether the command starts a ring change.
    #[must_use]
    pub fn changes_ring(&self) -> bool {
        use Command::{Add, GiveUp, Leave, Remove, Replace, Replicas};
        matches!(self, Add(..) | Leave(_) | Remove(_) | GiveUp(_) | Replace(..) | Replicas(_))
    }

    /// Parses a command, given the names of the existing nodes. Returns `None` if the first word is not a
    /// command.
    pub fn parse(words: &[String], nodes: &[String]) -> Option<Result<Command, String>> {
        Command::parse_noting(words, nodes, &Zones::default(), &mut Vec::new())
    }

    /// Like [`Command::parse`], but accepts a zone in place of its nodes, and adds a note to `assumed` for
    /// each number whose unit had to be guessed.
    pub fn parse_noting(
        words: &[String],
        nodes: &[String],
        zones: &Zones,
        assumed: &mut Vec<String>,
    ) -> Option<Result<Command, String>> {
        let (first, rest) = words.split_first()?;
        let (verb, usage, _) = VERBS.iter().find(|(name, _, _)| name.eq_ignore_ascii_case(first))?;
        let mut parser = Parser { nodes, zones, usage, assumed };
        Some(parser.command(verb, rest).map_err(|error| format!("{error}; usage: {usage}")))
    }
}

/// Parses a command's arguments.
struct Parser<'a> {
    nodes: &'a [String],
    zones: &'a Zones,
    usage: &'a str,
    assumed: &'a mut Vec<String>,
}

impl Parser<'_> {
    fn command(&mut self, verb: &str, rest: &[String]) -> Result<Command, String> {
        let alone = |command: Command| match rest {
            [] => Ok(command),
            [word, ..] => Err(format!("unexpected argument {word:?}")),
        };
        Ok(match verb {
            "status" => return alone(Command::Status),
            "heal" => return alone(Command::Heal),
            "stop" => return alone(Command::Stop),
            "partition" => Command::Partition(self.groups(rest)?),
            "cut" => match self.links(rest)? {
                Links::All => return Err("missing the link to cut".to_owned()),
                links => Command::Fault(links, FaultChange::Cut),
            },
            "delay" => {
                let (mean_ms, rest) = self.millis(rest)?;
                let (jitter_ms, rest) = match rest {
                    [word, ..] if word.starts_with(|c: char| c.is_ascii_digit() || c == '.') => {
                        self.millis(rest)?
                    }
                    _ => (0, rest),
                };
                Command::Fault(self.links(rest)?, FaultChange::Delay { mean_ms, jitter_ms })
            }
            "loss" | "duplicate" | "reorder" => {
                let (share, rest) = units::take(Kind::Share, rest).ok_or("missing a percentage")?;
                let share = units::per_mille(&share)?;
                let change = match verb {
                    "loss" => FaultChange::Loss(share),
                    "duplicate" => FaultChange::Duplicate(share),
                    _ => FaultChange::Reorder(share),
                };
                Command::Fault(self.links(rest)?, change)
            }
            "rtt" => {
                let (millis, rest) = self.millis(rest)?;
                Command::RoundTrip(self.zone_pairs(&rest.join(" "))?, millis)
            }
            "kill" => Command::Kill(self.some_names(rest)?),
            "wipe" => Command::Wipe(self.some_names(rest)?),
            "backup" => Command::Backup(self.some_names(rest)?),
            "restore" => Command::Restore(self.some_names(rest)?),
            "restart" => Command::Restart(self.some_names(rest)?),
            "pause" => Command::Pause(self.some_names(rest)?),
            "resume" => Command::Resume(self.some_names(rest)?),
            "clock" => self.clock(rest)?,
            "add" => self.add(rest)?,
            "leave" => Command::Leave(self.names(&rest.join(" "))?),
            "remove" => {
                let (flags, names): (Vec<&str>, Vec<&str>) =
                    rest.iter().map(String::as_str).partition(|word| word.starts_with("--"));
                let names = self.names(&names.join(" "))?;
                match flags[..] {
                    [] => Command::Remove(names),
                    [flag] if flag.eq_ignore_ascii_case("--data-lost") => Command::GiveUp(names),
                    [flag, ..] => return Err(format!("unknown option {flag:?}")),
                }
            }
            "replace" => {
                let pair = rest.join(" ").replace('=', " ");
                match pair.split_whitespace().collect::<Vec<_>>()[..] {
                    [] => return Err("missing the node to replace".to_owned()),
                    [old] => Command::Replace(node(old, self.nodes)?, None),
                    [old, new] => Command::Replace(node(old, self.nodes)?, Some(new.to_owned())),
                    [_, _, word, ..] => return Err(format!("unexpected argument {word:?}")),
                }
            }
            "replicas" => match rest {
                [] => return Err("missing the number of replicas".to_owned()),
                [count] => Command::Replicas(replicas(count)?),
                [_, word, ..] => return Err(format!("unexpected argument {word:?}")),
            },
            "wait" => match units::take(Kind::Span, rest) {
                None => Command::Wait(WAIT_DEFAULT),
                Some((span, [])) => Command::Wait(self.span(&span, Bare::Seconds)?),
                Some((_, [word, ..])) => return Err(format!("unexpected argument {word:?}")),
            },
            _ => return Err(format!("unsupported command: {}", self.usage)),
        })
    }

    fn span(&mut self, text: &str, bare: Bare) -> Result<Duration, String> {
        let span = units::span(text, bare)?;
        self.assumed.extend(units::assumed(text, bare));
        Ok(span)
    }

    fn clock(&mut self, words: &[String]) -> Result<Command, String> {
        let at = words
            .iter()
            .position(|word| word.starts_with(|first: char| "+-".contains(first) || first.is_ascii_digit()));
        let (nodes, offset) = words.split_at(at.ok_or("missing an offset such as +1h or -300ms")?);
        let offset = offset.concat();
        let (sign, rest) = match offset.split_at_checked(1) {
            Some(("+", rest)) => (1, rest),
            Some(("-", rest)) => (-1, rest),
            _ => return Err(format!("{offset:?} has no sign: write +1h or -300ms")),
        };
        let by = self.span(rest, Bare::Refused)?;
        if by > CLOCK_SHIFT_MAX {
            return Err(format!("{offset:?} is too far: the maximum is 35d"));
        }
        Ok(Command::Clock(self.some_names(nodes)?, sign * by.as_millis() as i64))
    }

    /// Parses a delay in milliseconds and returns it with the remaining words.
    fn millis<'w>(&mut self, words: &'w [String]) -> Result<(u32, &'w [String]), String> {
        let (text, rest) = units::take(Kind::Span, words).ok_or("missing a duration")?;
        let delay = self.span(&text, Bare::Millis)?;
        let millis = u32::try_from(delay.as_millis()).ok().filter(|_| delay <= DELAY_MAX);
        let millis = millis.ok_or_else(|| format!("{text:?} is too long for a delay: the maximum is 1h"))?;
        Ok((millis, rest))
    }

    /// Groups of nodes, separated by `|`; names are separated by commas or spaces.
    fn groups(&self, words: &[String]) -> Result<Vec<Vec<String>>, String> {
        let text = words.join(" ");
        let mut groups = Vec::new();
        for group in text.split('|') {
            groups.push(self.names(group)?);
        }
        let mut named: Vec<&String> = groups.iter().flatten().collect();
        named.sort();
        if let Some(twice) = named.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(format!("{} cannot be in two groups", twice[0]));
        }
        if let [group] = groups.as_slice() {
            let rest: Vec<_> = self.nodes.iter().filter(|name| !group.contains(name)).cloned().collect();
            if rest.is_empty() {
                return Err(
                    "the group contains every node, so there is nothing to partition it from".to_owned()
                );
            }
            groups.push(rest);
        }
        Ok(groups)
    }

    fn links(&self, words: &[String]) -> Result<Links, String> {
        let text = words.join(" ");
        if text.trim().is_empty() || text.trim().eq_ignore_ascii_case("all") {
            return Ok(Links::All);
        }
        let (from, to, both) = if let Some((from, to)) = text.split_once("<>") {
            (from, to, true)
        } else if let Some((from, to)) = text.split_once('>') {
            (from, to, false)
        } else {
            return Err(format!("{text:?} is not a link: write n1 > n2 or n1 <> n2"));
        };
        let with_hint = |error| match from.trim_end().ends_with(['-', '=']) {
            true => format!("{text:?} is not a link: write n1 > n2 or n1 <> n2"),
            false => error,
        };
        let (from, to) = (self.names(from).map_err(with_hint)?, self.names(to)?);
        match from.iter().find(|name| to.contains(name)) {
            Some(name) => Err(format!("{name} has no link to itself")),
            None => Ok(Links::Between { from, to, both }),
        }
    }

    fn add(&self, words: &[String]) -> Result<Command, String> {
        let (mut name, mut zone) = (None, None);
        for word in words {
            match word.split_once('=') {
                None if self.zones.find(word).is_ok() => {
                    return Err(format!("{word} is a zone: write zone={word}"));
                }
                None if name.is_none() => name = Some(word.clone()),
                Some((option, text)) if option.eq_ignore_ascii_case("zone") && zone.is_none() => {
                    zone = Some(self.zones()?.find(text).cloned().or_else(|_| zones::parse_name(text))?);
                }
                _ => return Err(format!("unexpected argument {word:?}")),
            }
        }
        Ok(Command::Add(name, zone))
    }

    fn zones(&self) -> Result<&Zones, String> {
        let hint =
            "this cluster has no zones: use `starling lab --zones a,b,c`, or `zones a,b,c` in a scenario";
        if self.zones.is_empty() { Err(hint.to_owned()) } else { Ok(self.zones) }
    }

    /// Parses `east <> west`. No text means all pairs of zones.
    fn zone_pairs(&self, text: &str) -> Result<Vec<(Zone, Zone)>, String> {
        let zones = self.zones()?;
        if text.is_empty() || text.eq_ignore_ascii_case("all") {
            let names = zones.names();
            let pairs = names.iter().flat_map(|&one| names.iter().map(|&other| (one.clone(), other.clone())));
            return Ok(pairs.filter(|(one, other)| one < other).collect());
        }
        let (one, other) = text.split_once("<>").ok_or_else(|| format!("{text:?} is not a pair of zones"))?;
        match (zones.find(one.trim())?, zones.find(other.trim())?) {
            (one, other) if one == other => Err("name two different zones".to_owned()),
            (one, other) => Ok(vec![(one.clone(), other.clone())]),
        }
    }

    fn node_or_zone(&self, name: &str) -> Result<Vec<String>, String> {
        match (node(name, self.nodes), self.zones.find(name)) {
            (Ok(node), _) => Ok(vec![node]),
            (_, Ok(zone)) => Ok(self.zones.nodes_in(zone)),
            (Err(error), _) if self.zones.is_empty() => Err(error),
            (Err(error), _) => Err(format!("{error}, and the zones are {}", self.zones.list())),
        }
    }

    fn some_names(&self, words: &[String]) -> Result<Vec<String>, String> {
        if matches!(words, [word] if word.eq_ignore_ascii_case("all")) {
            return Ok(self.nodes.to_vec());
        }
        self.names(&words.join(" "))
    }

    fn names(&self, text: &str) -> Result<Vec<String>, String> {
        let mut names: Vec<String> = Vec::new();
        for name in text.split([',', ' ']).filter(|name| !name.is_empty()) {
            for node in self.node_or_zone(name)? {
                if !names.contains(&node) {
                    names.push(node);
                }
            }
        }
        if names.is_empty() { Err("name at least one node".to_owned()) } else { Ok(names) }
    }
}

/// Parses a replication factor.
pub fn replicas(text: &str) -> Result<Replicas, String> {
    let count = text.parse().ok().and_then(|count| Replicas::new(count).ok());
    count.ok_or_else(|| format!("{text:?} is not a valid number of replicas: use 1 to {}", Replicas::MAX))
}

/// Looks up a node name, ignoring case.
///
/// # Errors
/// There is no such node. The message lists the valid names.
pub fn node(name: &str, nodes: &[String]) -> Result<String, String> {
    let found = nodes.iter().find(|node| node.eq_ignore_ascii_case(name)).cloned();
    found.ok_or_else(|| format!("there is no node {name:?}; the nodes are {}", nodes.join(", ")))
}

/// Adds edits to those that earlier commands have requested. It drops the earlier edits that they undo, because no
/// ring could reflect both, and `wait` would never end.
pub fn queue_edits(wanted: &mut Vec<RingEdit>, edits: Vec<RingEdit>) {
    let undoes = |edit: &RingEdit, earlier: &RingEdit| match earlier {
        RingEdit::Add { node } => edit.leaving() == Some(*node),
        _ => earlier.sets_replicas() && edit.sets_replicas(),
    };
    wanted.retain(|earlier| !edits.iter().any(|edit| undoes(edit, earlier)));
    wanted.extend(edits);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Command, String> {
        let nodes: Vec<_> = (1..=5).map(|n| format!("n{n}")).collect();
        let words: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        Command::parse(&words, &nodes).expect("the line starts with a lab command")
    }

    fn names(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn parses_groups_with_any_spacing() {
        let expected = Ok(Command::Partition(vec![names("n1 n2"), names("n3 n4 n5")]));
        for line in ["partition n1,n2 | n3,n4,n5", "partition n1 n2|n3 n4 n5", "partition n1, n2 |n3,n4,n5"] {
            assert_eq!(parse(line), expected, "{line}");
        }
        assert_eq!(parse("partition n1,n2"), expected);
        let three = vec![names("n1"), names("n2"), names("n3")];
        assert_eq!(parse("partition n1|n2|n3"), Ok(Command::Partition(three)));
    }

    #[test]
    fn parses_links_with_directions() {
        let between = |from: &str, to: &str, both| Links::Between { from: names(from), to: names(to), both };
        assert_eq!(parse("cut n1 > n2"), Ok(Command::Fault(between("n1", "n2", false), FaultChange::Cut)));
        assert_eq!(
            parse("cut n1,n3<>n2"),
            Ok(Command::Fault(between("n1 n3", "n2", true), FaultChange::Cut))
        );
        let late = |mean_ms, jitter_ms| FaultChange::Delay { mean_ms, jitter_ms };
        assert_eq!(parse("delay 50ms"), Ok(Command::Fault(Links::All, late(50, 0))));
        assert_eq!(
            parse("delay 1s 10 n1>n2"),
            Ok(Command::Fault(between("n1", "n2", false), late(1_000, 10)))
        );
        assert_eq!(parse("loss 0.5%"), Ok(Command::Fault(Links::All, FaultChange::Loss(5))));
        assert_eq!(parse("reorder 100 all"), Ok(Command::Fault(Links::All, FaultChange::Reorder(1_000))));
    }

    #[test]
    fn parses_node_names_and_all() {
        assert_eq!(parse("kill n2"), Ok(Command::Kill(names("n2"))));
        assert_eq!(parse("pause n2,n3 n2"), Ok(Command::Pause(names("n2 n3"))));
        assert_eq!(parse("resume all"), Ok(Command::Resume(names("n1 n2 n3 n4 n5"))));
        assert_eq!(parse("wait 5s"), Ok(Command::Wait(Duration::from_secs(5))));
        assert_eq!(parse("heal"), Ok(Command::Heal));
    }

    #[test]
    fn accepts_any_case_spacing_and_units() {
        for (written, meant) in [
            ("KILL N1", "kill n1"),
            ("Pause ALL", "pause all"),
            ("delay 0.5s", "delay 500ms"),
            ("delay 1m", "delay 60000"),
            ("delay 50 ms 10 ms N1 > n2", "delay 50ms 10ms n1 > n2"),
            ("loss 5 % n1 > n2", "loss 5% n1 > n2"),
            ("wait 1m", "wait 60s"),
            ("wait 30", "wait 30s"),
            ("wait 999.5", "wait 999500ms"),
            ("wait 1000", "wait 1000s"),
        ] {
            assert_eq!(parse(written), parse(meant), "{written}");
            assert!(parse(written).is_ok(), "{written}");
        }
        for (line, said) in [
            ("delay 50 10ms", "50 has no unit; assuming 50 ms"),
            ("wait 30", "30 has no unit; assuming 30 s"),
        ] {
            let mut assumed = Vec::new();
            let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
            Command::parse_noting(&words, &[], &Zones::default(), &mut assumed).unwrap().unwrap();
            assert_eq!(assumed, [said]);
        }
    }

    #[test]
    fn refuses_invalid_commands_with_an_explanation() {
        for (line, reason) in [
            ("kill", "name at least one node"),
            ("kill n9", "there is no node \"n9\"; the nodes are n1"),
            ("heal n1", "unexpected argument \"n1\""),
            ("partition n1 | n1,n2", "n1 cannot be in two groups"),
            ("partition n1 |", "name at least one node"),
            ("partition n1,n2,n3,n4,n5", "contains every node"),
            ("cut", "missing the link"),
            ("cut n1 n2", "is not a link"),
            ("cut n1->n2", "write n1 > n2"),
            ("cut n1 <-> n2", "write n1 > n2"),
            ("cut n1 > n1", "no link to itself"),
            ("delay", "missing a duration"),
            ("delay soon", "not a valid duration"),
            ("delay 2h", "the maximum is 1h"),
            ("delay 9999999s", "the maximum is 1h"),
            ("loss 101%", "not a valid percentage"),
            ("loss x", "not a valid percentage"),
            ("wait 1s 2s", "unexpected argument"),
        ] {
            let error = parse(line).unwrap_err();
            assert!(error.contains(reason) && error.contains("usage: "), "{line}: {error}");
        }
    }

    #[test]
    fn returns_none_for_other_verbs() {
        assert_eq!(Command::parse(&["put".to_owned()], &[]), None);
        assert_eq!(Command::parse(&[], &[]), None);
    }
}
