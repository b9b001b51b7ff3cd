//! The request verbs, with their arguments and options.

/// Where a request was written. Prompts and scenarios share one grammar, but each has some options of its
/// own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// `starling shell`.
    Prompt,
    /// The lab's prompt, which also has named clients.
    Lab,
    /// A step of a scenario.
    Scenario,
}

pub struct Verb {
    /// One word, or `map` and another.
    pub name: &'static str,
    /// The number of required arguments: the key, and the value or field.
    pub arguments: usize,
    /// The options in both dialects.
    shared: &'static [&'static str],
    prompt_only: &'static [&'static str],
    scenario_only: &'static [&'static str],
    pub meaning: &'static str,
    /// The usage at a prompt.
    pub usage: &'static str,
}

pub const VERBS: &[Verb] = &[
    Verb {
        name: "set",
        meaning: "store a value, replacing the current one",
        arguments: 2,
        shared: &["w", "sloppy", "strict", "ttl"],
        prompt_only: &[],
        scenario_only: &["size", "atomic", "times"],
        usage: "set KEY VALUE|--file FILE [w=one|majority|all|NUMBER] [sloppy|strict] [ttl=10m] [via=NAME] \
                [deadline=2s]",
    },
    Verb {
        name: "put",
        meaning: "write a value without reading first, so that it may become a sibling",
        arguments: 2,
        shared: &["w", "sloppy", "strict", "ttl", "if-absent", "if-value"],
        prompt_only: &["context", "if-version"],
        scenario_only: &["blind", "with", "size", "bulk", "once"],
        usage: "put KEY VALUE|--file FILE [context=C] [w=one|majority|all|NUMBER] [sloppy|strict] [ttl=10m] \
                [if-absent|if-value=OLD|if-version=NUMBER] [via=NAME] [deadline=2s]",
    },
    Verb {
        name: "get",
        meaning: "read a key",
        arguments: 1,
        shared: &["r", "atomic"],
        prompt_only: &["latest", "show-context"],
        scenario_only: &["from", "beside"],
        usage: "get KEY [r=one|majority|all|NUMBER] [atomic] [latest] [show-context] [via=NAME] [deadline=2s]",
    },
    Verb {
        name: "delete",
        meaning: "delete a key",
        arguments: 1,
        shared: &["w", "sloppy", "strict", "if-value"],
        prompt_only: &["context", "if-version"],
        scenario_only: &["blind", "with", "times", "once", "bulk", "atomic"],
        usage: "delete KEY [context=C] [w=one|majority|all|NUMBER] [sloppy|strict] \
                [if-value=OLD|if-version=NUMBER] [via=NAME] [deadline=2s]",
    },
    Verb {
        name: "increment",
        meaning: "add NUMBER, by default 1, to a counter",
        arguments: 1,
        shared: &["w", "atomic", "sloppy", "strict"],
        prompt_only: &["ttl"],
        scenario_only: &["times", "once"],
        usage: "increment KEY [NUMBER] [w=one|majority|all|NUMBER] [sloppy|strict] [atomic] [ttl=10m] \
                [via=NAME] [deadline=2s]",
    },
    Verb {
        name: "expire",
        meaning: "change or remove a key's TTL",
        arguments: 1,
        shared: &[],
        prompt_only: &[],
        scenario_only: &[],
        usage: "expire KEY 10m|never [via=NAME] [deadline=2s]",
    },
    Verb {
        name: "map put",
        meaning: "add a field to a map, which merges after a partition",
        arguments: 2,
        shared: &["w", "sloppy", "strict", "ttl"],
        prompt_only: &["context"],
        scenario_only: &["with", "times", "once"],
        usage: "map put KEY FIELD [VALUE] [context=C] [w=one|majority|all|NUMBER] [sloppy|strict] [ttl=10m] \
                [via=NAME] [deadline=2s]",
    },
    Verb {
        name: "map remove",
        meaning: "remove a field",
        arguments: 2,
        shared: &["w", "sloppy", "strict"],
        prompt_only: &["context"],
        scenario_only: &["with", "times", "once"],
        usage: "map remove KEY FIELD [context=C] [w=one|majority|all|NUMBER] [sloppy|strict] [via=NAME] \
                [deadline=2s]",
    },
    Verb {
        name: "map get",
        meaning: "read all fields",
        arguments: 1,
        shared: &["r", "atomic"],
        prompt_only: &["show-context"],
        scenario_only: &[],
        usage: "map get KEY [r=one|majority|all|NUMBER] [atomic] [show-context] [via=NAME] [deadline=2s]",
    },
    Verb {
        name: "explain",
        meaning: "show each replica's copy of a key",
        arguments: 1,
        shared: &[],
        prompt_only: &[],
        scenario_only: &[],
        usage: "explain KEY [via=NAME] [deadline=2s]",
    },
    Verb {
        name: "list",
        meaning: "list keys in order, 1,000 at a time",
        arguments: 0,
        shared: &["r", "reverse"],
        prompt_only: &["from", "to", "after", "limit", "values", "count", "consistent"],
        scenario_only: &[],
        usage: "list [PREFIX] [from=KEY] [to=KEY] [after=KEY] [reverse] [limit=NUMBER] [values] [count] \
                [consistent] [r=one|majority] [via=NAME] [deadline=2s]",
    },
    Verb {
        name: "transaction",
        meaning: "run the actions at one instant, if all conditions hold",
        arguments: 0,
        shared: &[],
        prompt_only: &[],
        scenario_only: &[],
        usage: "transaction [if-absent KEY] [if-value KEY VALUE] [if-version KEY NUMBER] [get KEY] [set KEY VALUE] \
                [delete KEY] [increment KEY NUMBER] [expire KEY 10m|never] ... [via=NAME] [deadline=2s]",
    },
];

impl Verb {
    /// Looks up a verb, ignoring case.
    pub fn named(word: &str) -> Option<&'static Verb> {
        VERBS.iter().find(|verb| verb.name.eq_ignore_ascii_case(word))
    }

    /// The name of the verb that other stores call `word`.
    pub fn known_elsewhere_as(word: &str) -> Option<&'static str> {
        match word.to_lowercase().as_str() {
            "del" | "rm" => Some("delete"),
            "keys" | "ls" | "scan" => Some("list"),
            "incr" | "incrby" | "decr" => Some("increment"),
            _ => None,
        }
    }

    /// Splits a line's words into the verb and the rest.
    pub fn split<S: AsRef<str>>(words: &[S]) -> Option<(&'static Verb, &[S])> {
        VERBS.iter().find_map(|verb| {
            let (name, rest) = words.split_at_checked(verb.name.split(' ').count())?;
            let mut pairs = verb.name.split(' ').zip(name);
            pairs.all(|(part, word)| part.eq_ignore_ascii_case(word.as_ref())).then_some((verb, rest))
        })
    }

    /// Whether this is the first word of a verb.
    pub fn starts_with(word: &str) -> bool {
        word.eq_ignore_ascii_case("map") || Verb::named(word).is_some()
    }

    /// The names of the verb's options.
    pub fn options(&self, dialect: Dialect) -> Vec<&'static str> {
        match dialect {
            Dialect::Prompt => [self.shared, self.prompt_only, &["via", "deadline"]].concat(),
            Dialect::Lab => [self.shared, self.prompt_only, &["via", "as", "deadline"]].concat(),
            Dialect::Scenario => [self.shared, self.scenario_only, &["via", "as", "deadline"]].concat(),
        }
    }

    /// Whether a value follows the key.
    pub(crate) fn takes_value(&self) -> bool {
        matches!(self.name, "set" | "put")
    }
}

/// Whether an option takes no value.
pub fn is_flag(name: &str) -> bool {
    matches!(
        name,
        "atomic"
            | "latest"
            | "show-context"
            | "sloppy"
            | "strict"
            | "values"
            | "count"
            | "consistent"
            | "reverse"
            | "if-absent"
            | "blind"
            | "bulk"
    )
}
