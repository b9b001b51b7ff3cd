//! The sandbox and its limits. The system tests compare ordinary scripts with a real server.

use mlua::Lua;
use proptest::prelude::*;
use proptest::sample::select;
use starling_client::{AtomicEntry, Entries, WallTime};

use super::*;
use crate::limits::{CACHED_SCRIPTS_MAX, SCRIPT_BYTES_MAX};

fn invocation(source: &str, arguments: &[&str]) -> Invocation {
    let words = [&[source, "1", "key"], arguments].concat();
    let words: Vec<Bytes> = words.into_iter().map(|word| word.to_owned().into()).collect();
    let access = Access { name: String::new(), role: Role::Writer, scope: Scope::default() };
    Invocation::parse(&ScriptCache::default(), ScriptForm::default(), &words, access).unwrap()
}

/// Runs a script on an absent key, and returns the reply and the key's new value.
fn run(invocation: &Invocation) -> (Reply, Option<Bytes>) {
    let mut view = view();
    let result = invocation.run(&mut view).inspect(|_| view.keep_draft());
    (result.into(), view.entries["key"].value().cloned())
}

fn view() -> View {
    let now = WallTime(1_000);
    View::new(Entries::from_iter([("key", AtomicEntry::new(None, None, now))]), now)
}

fn eval(source: &str) -> Reply {
    run(&invocation(source, &[])).0
}

fn is_error(reply: &Reply, part: &str) -> bool {
    matches!(reply, Reply::Error(error) if error.0.contains(part))
}

#[test]
fn runaway_scripts_are_stopped_and_rolled_back() {
    for source in [
        "while true do end",
        "local s = ('a'):rep(1e6) for i = 1, 41 do redis.sha1hex(s) end",
        "while true do pcall(function() while true do end end) end",
        "local function spin() while true do end end xpcall(spin, spin)",
        "error(setmetatable({}, {__tostring = function() while true do end end}))",
        "pcall(string.find, ('a'):rep(100), ('a*'):rep(20) .. 'b')",
        "return ('a'):rep(100):gsub(('.-'):rep(20) .. 'b', '')",
        "return ('('):rep(1e5):match('%b()')",
        "local t, s = {}, ('a'):rep(1e6) for i = 1, 1e5 do t[i] = s end table.sort(t)",
        "pcall(function() local s = 'a' while true do s = s .. s end end)",
        "local t, s = {}, ('a'):rep(1e5) for i = 1, 5000 do t[i] = s end redis.pcall('del', unpack(t))",
        "local t = {('a'):rep(1e3)} for i = 1, 60 do t = {t, t} end return t",
        "local t = {('a'):rep(1e3)} for i = 1, 60 do t = {t, t} end pcall(cjson.encode, t)",
        "local t = {} t[1] = t return t",
    ] {
        let (reply, value) = run(&invocation(&format!("redis.call('set', KEYS[1], 1); {source}"), &[]));
        assert!(is_error(&reply, "stopped and changed nothing") && value.is_none(), "{source}: {reply:?}");
        assert_eq!(eval("return 1"), Reply::Integer(1));
    }
}

#[test]
fn extreme_arguments_fail_without_hanging_or_crashing() {
    let sparse =
        format!("{{1, 2, 3, 4, {}}}", Vec::from_iter((0..28).map(|n| format!("[{}] = 1", 5 << n))).join(","));
    for (source, error) in [
        ("table.insert({}, -2^31, 1)", "out of range"),
        (&format!("table.remove({sparse}, 1)"), "out of range"),
        ("unpack({}, -2^31, 2^31 - 1)", "out of range"),
        ("string.match(('a'):rep(2e4), ('a?'):rep(2e4))", "too many repetitions"),
        ("cjson.decode(('['):rep(1e5))", "recursion limit"),
        ("local function f() return 1 + f() end f()", "stack overflow"),
        ("local function f() table.sort({1, 2}, f) end f()", "stack overflow"),
    ] {
        assert!(is_error(&eval(source), error), "{source}: {:?}", eval(source));
    }
    assert_eq!(eval("for i = 1, 100 do string.rep('', 2^31 - 1) end return 1"), Reply::Integer(1));
    let many = "local t = {} for i = 1, 7900 do t[i] = 'f' .. i end redis.sha1hex(unpack(t)) \
                return redis.call('hset', KEYS[1], unpack(t))";
    assert_eq!(eval(many), Reply::Integer(3_950));
}

#[test]
fn scripts_cannot_load_code_or_reach_the_system() {
    let names = "os io debug package require module dofile loadfile load loadstring getfenv setfenv newproxy \
                 coroutine collectgarbage gcinfo print";
    for name in names.split(' ') {
        assert!(is_error(&eval(&format!("return {name}")), "nonexistent global"), "{name}");
    }
    assert_eq!(eval("return type(string.dump or ('').dump or ('').gfind)"), Reply::text("nil"));
    let lua = Lua::new();
    let bytecode = lua.load("return 1").into_function().unwrap().dump(false);
    assert!(ScriptCache::default().load(&bytecode.into()).is_err_and(|error| error.0.contains("binary")));
}

#[test]
fn nothing_leaks_from_one_run_to_the_next() {
    let source = "
        local leaks = 0
        for _, t in ipairs({_G, KEYS, ARGV, redis, server, string, table, math, cjson}) do
            if rawget(t, 'mark') then leaks = leaks + 1 end
            rawset(t, 'mark', true)
        end
        local _, failure = pcall(cjson.decode, '?')
        return {leaks, getmetatable(''), getmetatable(_G), type(('').mark), type(failure)}";
    let expected = Reply::array([
        Reply::Integer(0),
        Reply::Null,
        Reply::Null,
        Reply::text("nil"),
        Reply::text("string"),
    ]);
    assert_eq!([eval(source), eval(source)], [expected.clone(), expected]);
}

#[test]
fn rerun_gives_the_same_result_but_a_new_call_has_new_random_numbers() {
    let source = "return {math.random(1e15), tostring({}), redis.call('time')}";
    let first = invocation(source, &[]);
    assert_eq!(run(&first), run(&first));
    assert_ne!(run(&first).0, eval(source));
}

#[test]
fn one_run_finds_all_independent_keys_that_were_not_fetched() {
    let mut view = view();
    invocation("for i = 1, 3 do redis.call('incr', 'k' .. i) end", &[]).run(&mut view).unwrap();
    assert!(view.is_incomplete && view.touched.iter().eq(["k1", "k2", "k3"]));
}

#[test]
fn rerun_draws_the_same_members() {
    let script = "for i = 1, 500 do redis.call('sadd', KEYS[1], i) end return redis.call('spop', KEYS[1], 5)";
    let first = invocation(script, &[]);
    assert_eq!(run(&first), run(&first));
    assert_ne!(run(&first), run(&invocation(script, &[])));
}

#[test]
fn scripts_are_confined_to_named_keys_and_their_role() {
    for call in ["'keys', '*'", "'flushall'"] {
        let (reply, value) =
            run(&invocation(&format!("redis.call('incr', KEYS[1]) redis.call({call})"), &[]));
        assert!(is_error(&reply, "a script") && value.is_none(), "{call}: {reply:?}");
    }
    assert!(is_error(&eval("redis.call('select', 1)"), "a script"));
    let as_reader = Invocation { role: Role::Reader, ..invocation("redis.call('incr', KEYS[1])", &[]) };
    assert!(is_error(&run(&as_reader).0, "NOPERM"));
}

#[test]
fn cache_is_bounded_and_keeps_scripts_that_are_in_use() {
    let cache = ScriptCache::default();
    let load = |number: usize| cache.load(&format!("return {number}").into()).unwrap().digest.clone();
    let (used, unused) = (load(0), load(1));
    for number in 2..=CACHED_SCRIPTS_MAX {
        load(number);
        assert!(cache.get(used.as_bytes()).is_ok());
    }
    assert!(cache.get(unused.as_bytes()).is_err());
    assert!(cache.load(&" ".repeat(SCRIPT_BYTES_MAX + 1).into()).is_err());
}

const USE_PATTERN: &str = "
    local text, pattern, position = ARGV[1], ARGV[2], tonumber(ARGV[3])
    local lines = {}
    local function note(...) lines[#lines + 1] = select('#', ...) .. ':' .. table.concat({...}, ',') end
    note(text:find(pattern, position))
    note(text:find(pattern, position, true))
    note(text:match(pattern, position))
    note(text:gsub(pattern, '<%0%%%1>'))
    note(text:gsub(pattern, {a = 1, b = false}, position))
    note(text:gsub(pattern, note))
    for a, b in text:gmatch(pattern) do note(a, b) end
    return table.concat(lines, '|')";

fn valid_pattern() -> impl Strategy<Value = String> {
    let items = "a b . a* b+ .- a? %d %A* %s? %( %w+ [ab] [^a]* []a] [a-c%d]+ [a-] %b() %baa %f[%w] %f[%z] () \
                 (a*) (.-) ((.)b?) (.)%1 ^ $ ] *";
    proptest::collection::vec(select(Vec::from_iter(items.split(' '))), 0..4).prop_map(|items| items.concat())
}

proptest! {
    #![proptest_config(starling_core::rng::seeded_cases(1_500))]

    #[test]
    fn patterns_match_as_in_plain_lua(text in "[ab1 ()^-]{0,8}|[ab]{4}", pattern in valid_pattern(), at in -4..6_i8) {
        let arguments = [&*text, &*pattern, &*at.to_string()];
        let lua = Lua::new();
        lua.globals().set("ARGV", arguments).unwrap();
        let expected: String = lua.load(USE_PATTERN).call(()).unwrap();
        prop_assert_eq!(run(&invocation(USE_PATTERN, &arguments)).0, Reply::text(expected));
    }

    #[test]
    fn arbitrary_patterns_match_or_are_reported_as_malformed(pattern in r"[\[\]%^$()*abf01-]{0,7}") {
        let result = pattern::search(b"ab(a)]", pattern.as_bytes(), 0, &budget::Budget::new());
        prop_assert!(result.err().is_none_or(|error| error.to_string().contains("malformed pattern")));
    }
}
