//! Random commands, from a form for each.
//!
//! | in a form | stands for |
//! |---|---|
//! | a word in lower case | a random argument of that kind |
//! | `A,b` | two words |
//! | `A/B` | one of them |
//! | `A?` | the word, or nothing |
//! | `a+` | one to twelve words, so that collections cross the size at which they get an index |

use fastrand::Rng;

use super::reply::TTL_STEP;

/// The commands of each type. The first form of each creates keys, and is chosen more often.
pub(super) const FAMILIES: [(&str, &[&str]); 5] = [
    ("string", STRINGS),
    ("hash", HASHES),
    ("set", SETS),
    ("zset", SORTED_SETS),
    ("list", LISTS),
];

/// `SET` gets no time in the past: Redis would count the key until its next sweep.
const STRINGS: &[&str] = &[
    "SET key value NX/XX? EX,seconds/PX,millis/EXAT,at/PXAT,millisat/KEEPTTL? GET?",
    "GET key",
    "MGET key+",
    "SETNX key value",
    "SETEX key seconds value",
    "PSETEX key millis value",
    "GETSET key value",
    "GETDEL key",
    "GETEX key EX,seconds/PX,millis/EXAT,at/PXAT,millisat/PERSIST? EX,seconds/PERSIST?",
    "MSET key,value key,value?",
    "MSETNX key,value key,value?",
    "GETRANGE key index index",
    "STRLEN key",
    "INCR key",
    "DECR key",
    "INCRBY key integer",
    "DECRBY key integer",
];

const HASHES: &[&str] = &[
    "HSET key member,value+",
    "HMSET key member,value+",
    "HSETNX key member value",
    "HINCRBY key member integer",
    "HDEL key member+",
    "HGET key member",
    "HMGET key member+",
    "HEXISTS key member",
    "HLEN key",
    "HKEYS key",
    "HVALS key",
    "HGETALL key",
    "HSCAN key cursor MATCH,pattern? COUNT,integer?",
];

const SETS: &[&str] = &[
    "SADD key member+",
    "SREM key member+",
    "SCARD key",
    "SISMEMBER key member",
    "SMISMEMBER key member+",
    "SMEMBERS key",
    "SSCAN key cursor MATCH,pattern? COUNT,1000",
];

const SORTED_SETS: &[&str] = &[
    "ZADD key score,member+",
    "ZADD key NX/XX/GT/LT? NX/XX/GT/LT/CH? score,member+",
    "ZADD key NX/XX/GT/LT? INCR score member",
    "ZINCRBY key score member",
    "ZREM key member+",
    "ZCARD key",
    "ZCOUNT key bound bound",
    "ZSCORE key member",
    "ZMSCORE key member+",
    "ZRANK key member",
    "ZREVRANK key member",
    "ZRANGE key 0 -1 WITHSCORES",
    "ZRANGE key index index REV? WITHSCORES? LIMIT,index,index?",
    "ZRANGE key bound bound BYSCORE REV? LIMIT,index,index? WITHSCORES?",
    "ZREVRANGE key index index WITHSCORES?",
    "ZRANGEBYSCORE key bound bound WITHSCORES? LIMIT,index,index?",
    "ZREVRANGEBYSCORE key bound bound LIMIT,index,index? WITHSCORES?",
    "ZREMRANGEBYSCORE key bound bound",
    "ZREMRANGEBYRANK key index index",
    "ZPOPMIN key integer?",
    "ZPOPMAX key integer?",
    "ZINTERSTORE key 2 key key/set1 WEIGHTS,score,score? AGGREGATE,SUM/AGGREGATE,MIN/AGGREGATE,MAX?",
    "ZINTERSTORE key integer key key? key?",
    "ZSCAN key cursor MATCH,pattern? COUNT,integer?",
];

const LISTS: &[&str] = &[
    "RPUSH key value+",
    "LPUSH key value+",
    "LPUSHX key value+",
    "RPUSHX key value+",
    "LPOP key integer?",
    "RPOP key integer?",
    "LMOVE key key LEFT/RIGHT LEFT/RIGHT",
    "RPOPLPUSH key key",
    "LLEN key",
    "LINDEX key index",
    "LRANGE key 0 -1",
    "LRANGE key index index",
    "LTRIM key index index",
    "LREM key integer value",
];

/// The commands for keys of any type.
pub(super) const GENERIC: &[&str] = &[
    "DEL key key?",
    "UNLINK key",
    "EXISTS key+",
    "TYPE key",
    "EXPIRE key seconds NX/XX/GT/LT?",
    "PEXPIRE key millis XX? NX/GT/LT?",
    "EXPIREAT key at/at/at/1 NX/XX/GT/LT?",
    "PEXPIREAT key millisat/millisat/1 NX/XX/GT/LT?",
    "PERSIST key",
    "TTL key",
    "PTTL key",
    "KEYS pattern",
    "SCAN cursor COUNT 10000 MATCH,pattern? TYPE,STRING/TYPE,ZSET/TYPE,LIST?",
    "DBSIZE",
];

/// These are rare, since most would hide what the others have done.
pub(super) const RARE: &[&str] = &[
    "SELECT 0/0/0/1/99",
    "FLUSHDB ASYNC/SYNC?",
    "PING value?",
    "ECHO value",
    "NONE value",
];

const MEMBERS: &str = "a|b|c|d|e|f|g|h|i|j|k|l|ab|1|2|10|-1|é|a b|";
const VALUES: &str = "x|x|y|z|0|1|7|-3|007|1.5|a longer value\r\nof two lines|";
const SCORES: &str = "0|1|1|2|2|3|4|5|-1|-2.5|0.1|1e3|1700000000000|1.5e-7|1e21|inf|-inf";
const NOT_NUMBERS: &str = "x|| 1x|1 |nan|--1|1e";
const NOT_INTEGERS: &str = "x||1.0|+1|01|-0| 1|9223372036854775808";

pub(super) struct Grammar {
    pub(super) random: Rng,
    /// The type that most keys have.
    family: usize,
    /// The number of TTLs so far. They all differ: else the millisecond would decide which is
    /// longer.
    ttls: i64,
    now: i64,
}

impl Grammar {
    pub(super) fn new(seed: u64) -> Self {
        let now = std::time::UNIX_EPOCH.elapsed().expect("it is later");
        let mut random = Rng::with_seed(seed);
        Self {
            family: random.usize(..FAMILIES.len()),
            random,
            ttls: 0,
            now: now.as_secs().cast_signed(),
        }
    }

    pub(super) fn one_in(&mut self, count: u32) -> bool {
        self.random.u32(..count) == 0
    }

    pub(super) fn choose<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[self.random.usize(..choices.len())]
    }

    /// A command on keys. Some have a word too few or too many.
    pub(super) fn command(&mut self) -> Vec<String> {
        let usual = self.family;
        if self.one_in(6) {
            self.family = self.random.usize(..FAMILIES.len());
        }
        let forms = FAMILIES[self.family].1;
        let form = match self.random.u8(..50) {
            0 => self.choose(RARE),
            1..9 => self.choose(GENERIC),
            9..17 => forms[0],
            _ => self.choose(forms),
        };
        let mut words = self.expand(form);
        self.family = usual;
        match self.random.u8(..60) {
            0 if words.len() > 1 => _ = words.pop(),
            1 => words.push("extra".to_owned()),
            _ => {}
        }
        words
    }

    pub(super) fn expand(&mut self, form: &str) -> Vec<String> {
        let mut words = vec![];
        for part in form.split(' ') {
            let count = match part.as_bytes().last() {
                Some(b'?') => self.random.u8(..2),
                Some(b'+') if self.one_in(3) => self.random.u8(1..=12),
                _ => 1,
            };
            let choices: Vec<_> = part.trim_end_matches(['?', '+']).split('/').collect();
            for _ in 0..count {
                let choice = self.choose(&choices);
                words.extend(choice.split(',').map(|kind| self.argument(kind)));
            }
        }
        words
    }

    fn argument(&mut self, kind: &str) -> String {
        let is_bad = self.one_in(50);
        match kind {
            "key" if self.one_in(20) => self.pick("string1|hash1|set1|zset1|list1|other:token"),
            "key" => FAMILIES[self.family].0.to_owned() + &self.pick("1|1|1|2"),
            "member" => self.pick(MEMBERS),
            "value" => self.pick(VALUES),
            "pattern" => self.pick("*|?|*1|[a-f]*|[^a]|s*|none"),
            "cursor" if is_bad => self.pick("x|1.0| 0"),
            "cursor" => "0".to_owned(),
            "score" | "bound" if is_bad => self.pick(NOT_NUMBERS),
            "score" => self.pick(SCORES),
            "bound" => self.pick("||(") + &self.pick(SCORES),
            "integer" | "index" | "seconds" | "millis" | "at" | "millisat" if is_bad => {
                self.pick(NOT_INTEGERS)
            }
            "integer" => self.random.i8(-2..6).to_string(),
            "index" if self.one_in(20) => self.pick("2147483648|-2147483649|100|-100"),
            "index" if self.one_in(2) => self.pick("0|1|-1|-2"),
            "index" => self.random.i8(-14..14).to_string(),
            "seconds" | "millis" | "at" | "millisat" if self.one_in(10) => self.pick("0|-1"),
            "seconds" => self.ttl().to_string(),
            "millis" => (1000 * self.ttl()).to_string(),
            "at" => (self.now + self.ttl()).to_string(),
            "millisat" => (1000 * (self.now + self.ttl())).to_string(),
            word => word.to_owned(),
        }
    }

    fn pick(&mut self, choices: &str) -> String {
        self.choose(&choices.split('|').collect::<Vec<_>>()).into()
    }

    fn ttl(&mut self) -> i64 {
        self.ttls += 1;
        (1000 * self.random.i64(0..4) + self.ttls) * TTL_STEP
    }
}
