//! Random commands for the differential test, valid and invalid.
//!
//! In a template, `a|b` is one of the alternatives, `a,b` is two words, `a?` is optional, and `$name` is
//! replaced by [`Generator::word`].

use starling::protocol::rng::Rng;

pub(super) type Words = Vec<Vec<u8>>;

/// Commands on the current key. Every expiry is either past or hours away, and `GT` and `LT` are used only
/// with absolute times, so that timing cannot change a reply.
const ON_STRINGS_AND_HASHES: &[&str] = &[
    "GET|STRLEN|TYPE|EXISTS|TOUCH $key",
    "GETDEL|DEL|UNLINK|PERSIST $key",
    "SET|SETNX|GETSET|APPEND|MSET|MSETNX $key $value",
    "SET $key $value NX|XX|get? KEEPTTL|EX,$ttl|px,$ttl|EXAT,$seconds|PXAT,$millis? GET|NX|EX|EX,$ttl?",
    "SETEX|PSETEX $key $ttl $value",
    "GETEX $key PERSIST|EX,50000|PX,70000000|EXAT,4000000000|PXAT,4000000000700|PXAT,1|NX|PERSIST,EX,5?",
    "GETRANGE $key $index $index",
    "SETRANGE $key $index $value",
    "INCR|DECR $key",
    "INCRBY|DECRBY $key $integer",
    "EXPIRE|PEXPIRE $key $ttl NX|XX|NX,XX|GT,LT|bogus?",
    "EXPIREAT $key $seconds NX|XX|GT|LT|XX,LT?",
    "PEXPIREAT $key $millis NX|XX|GT|LT|XX,GT?",
    "HSET|HMSET $key $field $value $field,$value|$field,$integer|$field?",
    "HSETNX $key $field $value",
    "HINCRBY $key $field $integer",
    "HGET|HEXISTS|HSTRLEN $key $field",
    "HMGET|HDEL $key $field $field?",
    "HGETALL|HLEN|HKEYS|HVALS $key",
    "HSCAN $key 0|0|x MATCH,[f-g]|COUNT,1?",
];

const ON_LISTS: &[&str] = &[
    "LPUSH|RPUSH|LPUSHX|RPUSHX $key $member $member?",
    "RPUSH $key $member $member $member",
    "LPOP|RPOP $key 0|1|2|-1|x|1,1?",
    "LLEN|TYPE $key",
    "LINDEX $key $index",
    "LSET $key $index $member",
    "LRANGE|LRANGE|LTRIM $key $index $index",
    "LRANGE $key 0 -1",
    "LREM $key 0|1|2|-1|-2|x $member",
    "LINSERT $key BEFORE|after|x $member $member",
    "LPOS $key $member RANK,1|RANK,2|RANK,-1|RANK,-2|RANK,0|RANK? COUNT,0|COUNT,2|COUNT,-1? MAXLEN,0|MAXLEN,3|MAXLEN,x?",
];

const ON_SETS: &[&str] = &[
    "SADD|SADD|SREM $key $member $member?",
    "SCARD|TYPE $key",
    "SISMEMBER $key $member",
    "SMISMEMBER $key $member $member",
    "SPOP|SRANDMEMBER $key 0|x|1,1",
];

const ON_SORTED_SETS: &[&str] = &[
    "ZADD $key $score $member $score $member",
    "ZADD $key NX|XX|GT|LT? CH|INCR|INCR|XX|GT? $score $member $score,$member|1?",
    "ZINCRBY $key $score $member",
    "ZREM|ZMSCORE $key $member $member?",
    "ZCARD|TYPE $key",
    "ZSCORE $key $member",
    "ZRANK|ZREVRANK $key $member WITHSCORE|WITHSCORE|x|x,x?",
    "ZPOPMIN|ZPOPMAX $key 0|1|2|-1|1,1?",
    "ZRANGE|ZREVRANGE $key $index $index REV|LIMIT,0,1|LIMIT,1,-1? WITHSCORES?",
    "ZRANGE $key $bound $bound BYSCORE REV? $limit? WITHSCORES?",
    "ZRANGEBYSCORE|ZREVRANGEBYSCORE $key $bound $bound $limit|REV? WITHSCORES?",
    "ZCOUNT|ZCOUNT|ZREMRANGEBYSCORE $key $bound $bound",
    "ZREMRANGEBYRANK $key $index $index",
];

/// A range of members is defined only if all scores are equal.
const ON_EQUAL_SCORES: &[&str] = &[
    "ZADD lex 0 $member 0 $member",
    "ZRANGE lex $edge $edge BYLEX REV? $limit|$limit|WITHSCORES?",
    "ZRANGEBYLEX|ZREVRANGEBYLEX lex $edge $edge $limit?",
    "ZLEXCOUNT|ZLEXCOUNT|ZREMRANGEBYLEX lex $edge $edge",
];

/// Groups of commands, and the key that each mostly uses, so that not every reply is `WRONGTYPE`.
const GROUPS: &[(&[&str], &str)] = &[
    (ON_STRINGS_AND_HASHES, "$other"),
    (ON_STRINGS_AND_HASHES, "$other"),
    (ON_LISTS, "list"),
    (ON_SETS, "set"),
    (ON_SORTED_SETS, "zset"),
    (ON_SORTED_SETS, "zset"),
    (ON_EQUAL_SCORES, "lex"),
];

/// Commands whose replies have no defined order, and so are not nested in others. A random choice is either of
/// all members, or from a key that has only one.
const UNORDERED: &[&str] = &[
    "SMEMBERS set|$other",
    "SSCAN|ZSCAN set|zset|$other 0|0|x MATCH,[a-b]|COUNT,1?",
    "SPOP|SRANDMEMBER|SRANDMEMBER set|$other 100",
    "ZRANDMEMBER|HRANDFIELD zset|$other 100|0|x WITHSCORES|WITHVALUES?",
    "SADD one-member m",
    "SPOP|SRANDMEMBER one-member 1|-3?",
    "ZADD one-score $score m",
    "ZRANDMEMBER one-score -2|-2,WITHSCORES?",
    "HRANDFIELD floats -2|-2,WITHVALUES?",
    "SUNION|SINTER|SDIFF $set $set? $set?",
];

/// Commands on several keys, which both a transaction and a script may contain.
const ON_SEVERAL_KEYS: &[&str] = &[
    "MGET|EXISTS|DEL|UNLINK $any $any $any?",
    "MSET|MSETNX $other $value $other $value?",
    "RENAME|RENAMENX $any $other",
    "COPY $any $other DB,0|DB,1|DB,16|DB,x|DB|x? REPLACE?",
    "RPUSH $list $member $member?",
    "LMOVE $list $list LEFT|right|x LEFT|RIGHT",
    "RPOPLPUSH $list $list",
    "LRANGE $list 0 -1",
    "SADD $set $member $member?",
    "SMOVE $set $set $member",
    "SUNIONSTORE|SINTERSTORE|SDIFFSTORE $set $set $set? $set?",
    "SMISMEMBER $set a b c d ab 7",
    "PEXPIREAT $any 4000000000000",
];

/// Further commands that a transaction may contain.
const QUEUEABLE: &[&str] = &[
    // On a key of their own these sums are exact, so they do not depend on Valkey's CPU.
    "INCRBYFLOAT float 0.5|-1.25|3|2e2|inf|nan|x",
    "HINCRBYFLOAT floats f 0.5|-1.25|3|2e2|inf|nan|x",
    "READONLY|READWRITE",
    "PING|ECHO $value? $value?",
    "SELECT 0|0|0|1|16|x",
    "CLIENT GETNAME|SETNAME,$field|SETNAME,a\tb|SETINFO,lib-name,test",
    "CONFIG GET databases|maxmemory-pol*|nothing",
    "UNWATCH",
];

const OTHERS: &[&str] = &[
    "TTL|PTTL|EXPIRETIME|PEXPIRETIME $key",
    "KEYS $glob",
    "DBSIZE",
    "SCAN x|0,COUNT,0|0,COUNT,x|0,MATCH",
    "FLUSHDB|FLUSHALL ASYNC|bogus|SYNC,SYNC?",
    "HELLO 2|3|3,SETNAME,me|4|x|3,bogus?",
    "EXEC|DISCARD|GET|HSET,$key,f|NOSUCHCOMMAND|AUTH,secret|TIME",
    "SCRIPT LOAD,$script|EXISTS,$digest,0|FLUSH",
    "EVALSHA|EVALSHA_RO $digest 0|1|-1|x $key?",
];

/// Passes its arguments to a command, which exercises the conversions in both directions.
const CALLING_SCRIPTS: &[&str] = &[
    "return redis.call(unpack(ARGV))",
    "local reply = redis.pcall(unpack(ARGV)) return {type(reply), reply}",
    "redis.call(unpack(ARGV)) error('after the call')",
];

pub(super) struct Generator {
    rng: Rng,
    key: Vec<u8>,
}

impl Generator {
    pub(super) fn new(seed: u64) -> Generator {
        Generator { rng: Rng::from_number(seed), key: Vec::new() }
    }

    /// A few commands to send as one pipeline. They leave no transaction open.
    pub(super) fn pipeline(&mut self) -> Vec<Words> {
        let (group, usual_key) = self.pick(GROUPS);
        let is_usual = group == ON_EQUAL_SCORES || self.rng.chance(850);
        self.key = self.word(if is_usual { usual_key } else { "$other" });
        let mut commands = Vec::new();
        match self.rng.below(16) {
            0 => {
                commands.push(self.command(&["MULTI"]));
                commands
                    .extend(self.some(&[group, QUEUEABLE, QUEUEABLE, ON_SEVERAL_KEYS, &["GET"]].concat()));
                commands.push(self.command(&["EXEC|EXEC|EXEC|DISCARD"]));
            }
            1 if group == ON_STRINGS_AND_HASHES => {
                let between = "GET,$key|SET,$other,1|DEL,$key|INCR,$key|SETNX,$key,1|PERSIST,$key|UNWATCH";
                commands.extend(
                    ["WATCH $key $other?", between, "MULTI"].map(|template| self.command(&[template])),
                );
                commands.extend(self.some(&[group, ON_SEVERAL_KEYS].concat()));
                commands.push(self.command(&["EXEC"]));
            }
            2 => {
                let name = self.pick(&["EVAL", "EVAL", "EVAL_RO"]);
                let eval = vec![name.into(), self.pick(CALLING_SCRIPTS).into(), "1".into(), self.key.clone()];
                commands.push([eval, self.command(group)].concat());
            }
            3 | 4 => commands = self.some(&[QUEUEABLE, OTHERS].concat()),
            5 => commands = self.some(UNORDERED),
            6 | 7 => commands = self.some(ON_SEVERAL_KEYS),
            // A script whose keys are all undeclared.
            8 => {
                let eval = vec!["EVAL".into(), self.pick(CALLING_SCRIPTS).into(), "0".into()];
                commands.push([eval, self.command(ON_SEVERAL_KEYS)].concat());
            }
            // Long enough to run as a batch.
            9 => commands = (0..3).flat_map(|_| self.some(&[group, ON_SEVERAL_KEYS].concat())).collect(),
            _ => commands = self.some(group),
        }
        commands.push(self.command(&["PTTL|PEXPIRETIME $key|$key|$any"]));
        commands
    }

    fn some(&mut self, templates: &[&str]) -> Vec<Words> {
        (0..self.rng.between(1, 5)).map(|_| self.command(templates)).collect()
    }

    fn command(&mut self, templates: &[&str]) -> Words {
        let mut words = Vec::new();
        for part in self.pick(templates).split(' ') {
            if !part.ends_with('?') || self.rng.chance(500) {
                let chosen = self.pick(&Vec::from_iter(part.trim_end_matches('?').split('|')));
                let chosen = chosen.replace("$limit", "LIMIT,$index,$index");
                words.extend(chosen.split(',').map(|word| self.word(word)));
            }
        }
        words
    }

    fn word(&mut self, word: &str) -> Vec<u8> {
        let alternatives: &[u8] = match word {
            "$key" => return self.key.clone(),
            "$other" => b"a|b|ab|\xff\r\n||a\0redis-db:01",
            "$any" => b"a|b|ab|list|list2|set|set2",
            "$list" => b"list|list|list2|list2|a",
            "$set" => b"set|set|set2|set2|set3|b",
            "$value" => b"1|-7|41|007||text|\0\xfe\r\n|a 0123456789abcdef|\xff\xc0starling-redis\x01h\0",
            "$field" => b"f|g|h|",
            "$member" => b"a|b|c|d|ab|7||\xff\0",
            "$score" => b"0|1|1|2|-1|2.5|0.1|-0|1e3|1e17|1e20|123456789e15|1.5e-7|0.0001234|1e300|inf|-inf|nan|1e999|x",
            "$bound" => b"-inf|-inf|+inf|+inf|(-inf|(inf|0|1|(1|2|(2.5|1e3|x",
            "$edge" => b"-|-|+|+|[a|(a|[b|(c|[|(|[z|a",
            "$integer" => b"1|5|-3|0|+1|1.5|-0|9223372036854775807|-9223372036854775808",
            "$index" => b"0|1|3|20|-1|-2|-50|-60|x",
            "$ttl" => b"10000000|20000000|30000000|0|-5|x|9223372036854775807",
            "$seconds" => b"4000000000|4000000001|9000000000000000|1|0|9223372036854775807",
            "$millis" => b"4000000000000|4000000000499|4000000000500|1|-1",
            "$glob" => b"*|a*|?|*b|[a-b]|[^a]*|\\a|a[",
            "$script" => b"return 1|return (",
            // The SHA-1 of `return 1`.
            "$digest" => b"e0e1f9fabfc9d4800c877a703b823ac0578ff8db",
            literal => literal.as_bytes(),
        };
        self.pick(&Vec::from_iter(alternatives.split(|byte| *byte == b'|'))).to_vec()
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.rng.index(items.len())]
    }
}
