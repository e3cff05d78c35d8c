//! The expected replies and error texts are those of Redis 7.0.15, unless a test is about a limit.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use super::{Interpreter, LuaHost, ScriptLimits, ScriptOutcome, sha};
use crate::server::resp::Replies;

/// Has the commands `reply <bytes>`, `protocol`, `count …`, `stop` and `panic`. It echoes all
/// others.
struct Echo;

impl LuaHost for Echo {
    fn call(&mut self, words: &[&[u8]], replies: &mut Replies) -> Result<(), &'static str> {
        match words {
            [b"reply", bytes] => replies.bytes.extend_from_slice(bytes),
            [b"protocol"] => replies.number(2 + i64::from(replies.is_resp3)),
            [b"count", rest @ ..] => replies.count(rest.len()),
            [b"stop"] => return Err("ERR stopped by the host"),
            [b"panic"] => panic!("on request"),
            _ => replies.bulks(words.iter()),
        }
        Ok(())
    }
}

/// An interpreter whose time limit no test reaches.
fn without_time_limit() -> Interpreter {
    Interpreter::new(ScriptLimits {
        time: Duration::MAX,
        memory: 4 << 20,
        ..ScriptLimits::default()
    })
}

/// The reply has spaces for line breaks, and `SHA` for the script's digest.
fn run_as(lua: &mut Interpreter, source: &str, is_resp3: bool) -> (ScriptOutcome, String) {
    let sha = lua.load(source.as_bytes()).unwrap();
    let bytes = b"earlier".to_vec();
    let mut replies = Replies { bytes, is_resp3 };
    let outcome = lua.run(&sha, &[b"key"], &[b"a", b"\xff\0"], &mut Echo, &mut replies);
    let text = String::from_utf8_lossy(replies.bytes.strip_prefix(b"earlier").unwrap());
    let text = text.replace(str::from_utf8(&sha).unwrap(), "SHA");
    (outcome, text.replace("\r\n", " ").trim_end().to_owned())
}

fn run(lua: &mut Interpreter, source: &str) -> (ScriptOutcome, String) {
    run_as(lua, source, false)
}

/// The lines of a list of scripts.
fn lines(list: &str) -> impl Iterator<Item = &str> {
    list.lines().map(str::trim).filter(|line| !line.is_empty())
}

/// Checks lines of the form `script => reply` in one interpreter. A reply that ends with `…` is a
/// prefix.
#[track_caller]
fn assert_replies(is_resp3: bool, cases: &str) {
    let mut lua = without_time_limit();
    for case in lines(cases) {
        let (source, expected) = case.split_once(" => ").unwrap();
        let (_, reply) = run_as(&mut lua, source, is_resp3);
        match expected.strip_suffix('…') {
            Some(start) => assert!(reply.starts_with(start), "{source}: {reply}"),
            None => assert_eq!(reply, expected, "{source}"),
        }
    }
}

/// Checks that each script is stopped for that reason, and that the interpreter works afterwards.
#[track_caller]
fn assert_stopped(mut lua: Interpreter, reason: &str, scripts: &str) {
    for source in lines(scripts) {
        let (outcome, reply) = run(&mut lua, source);
        assert_eq!(outcome, ScriptOutcome::Stopped, "{source}: {reply}");
        assert!(
            reply.starts_with("-ERR ") && reply.contains(reason),
            "{source}: {reply}"
        );
        assert_eq!(
            run(&mut lua, "return 1"),
            (ScriptOutcome::Returned, ":1".into())
        );
    }
}

#[test]
fn values_become_resp2() {
    assert_replies(
        false,
        r"
        return {1, -2.9, 'x', true, false, {}, nil, 3} => *6 :1 :-2 $1 x :1 $-1 *0
        return {KEYS[1], ARGV[1], ARGV[2] == '\255\0', #ARGV} => *4 $3 key $1 a :1 :2
        return {0/0, 2^63} => *2 :-9223372036854775808 :-9223372036854775808
        return {{ok = 'a\nb'}, {err = 'MY b\r\n'}} => *2 +a b -MY b
        return {{double = 0.1}, {big_number = '12'}} => *2 $19 0.10000000000000001 $2 12
        return {{map = {a = 1}}, {set = {a = 1}}} => *2 *2 $1 a :1 *1 $1 a
        return {verbatim_string = {format = 'md', string = 'hi'}} => $2 hi
        return setmetatable({}, {__index = error}) => *0
        redis.setresp(3) return {true, false} => *2 :1 :0
        return {redis.error_reply('x'), redis.error_reply('-MY x'), redis.status_reply('x')} => *3 -ERR x -MY x +x
    ",
    );
}

#[test]
fn values_become_resp3() {
    assert_replies(
        true,
        r"
        return {true, false} => *2 :1 _
        redis.setresp(3) return {true, false} => *2 #t #f
        return {{double = 1e21}, {double = -1/0}, {big_number = '12'}} => *3 ,1e+21 ,-inf (12
        return {{map = {a = 1}}, {set = {a = 1}}} => *2 %1 $1 a :1 ~1 $1 a
        return {verbatim_string = {format = 'md', string = 'hi'}} => =6 md :hi
    ",
    );
}

#[test]
fn commands_take_and_give_values() {
    assert_replies(
        true,
        r"
        return redis.call(1, 1.5, 1e17, 1e-7, 2^53) => *5 $1 1 $3 1.5 $5 1e+17 $22 9.9999999999999995e-08 $16 9007199254740992
        return redis.call('reply', '*4\r\n:7\r\n+OK\r\n$-1\r\n-MY x\r\n') => *4 :7 +OK _ -MY x
        return redis.call('reply', '%1\r\n,1.5\r\n~1\r\n(12\r\n') => %1 ,1.5 ~1 (12
        return redis.call('reply', '=6\r\ntxt:hi\r\n') => =6 txt:hi
        return {type(redis.call('reply', '_\r\n')), type(server.call('reply', '*-1\r\n'))} => *2 $3 nil $7 boolean
        local t = {} for i = 1, 7999 do t[i] = 1 end return redis.call('count', 1, unpack(t)) => :8000
        redis.setresp(3) return redis.call('protocol') => :3
        return redis.call('protocol') => :2
    ",
    );
}

#[test]
fn errors_have_the_texts_of_redis() {
    assert_replies(
        false,
        r"
        error('x') => -ERR user_script:1: x script: SHA, on @user_script:1.
        error() => -ERR nil script: SHA, on @user_script:1.
        error({err = 'MY x'}) => -MY x script: SHA, on @user_script:1.
        return redis.call('reply', '-MY x\r\n') => -MY x script: SHA, on @user_script:1.
        return redis.pcall('reply', '-MY x\r\n') => -MY x
        return {pcall(redis.call, 'reply', '-MY x\r\n')} => *2 $-1 $4 MY x
        return {xpcall(redis.call, type)} => *2 $-1 $5 table
        redis.call('get', {}) => -ERR Lua redis lib command arguments must be strings or integers script…
        return a => -ERR user_script:1: Script attempted to access nonexistent global variable 'a' script…
        table.insert(nil, 1) => -ERR user_script:1: bad argument #1 to 'insert' (table expected, got nil) script…
        ('x'):find({}) => -ERR user_script:1: bad argument #1 to 'find' (string expected, got table) script…
        return unpack({}, 0, 2^31 - 1) => -ERR too many results to unpack
    ",
    );
    let (outcome, reply) = run(&mut without_time_limit(), "#!lua\n\nreturn redis.call()");
    assert_eq!(outcome, ScriptOutcome::Failed);
    assert!(reply.ends_with("on @user_script:3."), "{reply}");
    assert_eq!(
        without_time_limit().load(b"return +").unwrap_err(),
        "ERR Error compiling script (new function): user_script:1: unexpected symbol near '+'"
    );
}

#[test]
fn any_number_of_keys_and_arguments_arrives() {
    let mut lua = without_time_limit();
    let sha = lua.load(b"return {#KEYS, #ARGV, KEYS, ARGV}").unwrap();
    let words: Vec<_> = (0..200).map(|byte| [byte]).collect();
    let words: Vec<_> = words.iter().map(|word| &word[..]).collect();
    for key_count in [0, 1, 2, 100] {
        for count in [0, 1, 2, 7, 100] {
            let (keys, args) = (&words[..key_count], &words[200 - count..]);
            let (mut replies, mut expected) = (Replies::default(), Replies::default());
            lua.run(&sha, keys, args, &mut Echo, &mut replies);
            expected.array(4);
            expected.count(key_count);
            expected.count(count);
            expected.bulks(keys.iter());
            expected.bulks(args.iter());
            assert_eq!(replies.bytes, expected.bytes, "{key_count}, {count}");
        }
    }
}

#[test]
fn a_shebang_sets_flags() {
    let mut lua = without_time_limit();
    let sha = lua.load(b"#!lua flags=no-writes,allow-stale\n").unwrap();
    let flags = lua.flags(&sha).unwrap();
    assert!(flags.has_shebang && flags.no_writes && !flags.allow_oom && !flags.no_cluster);
    for wrong in ["#!lua", "#!js\n", "#!lua a=b\n", "#!lua flags=x\n"] {
        assert!(lua.load(wrong.as_bytes()).unwrap_err().contains("shebang"));
    }
}

#[test]
fn the_libraries_work() {
    assert_replies(
        false,
        r#"
        return redis.sha1hex('') => $40 da39a3ee5e6b4b0d3255bfef95601890afd80709
        math.randomseed(1) return math.random(1000) => :42
        return math.random(1000) => :397
        return math.random(1000) => :841
        local t = {3, 1, 2} table.sort(t) table.insert(t, 1, 9) table.remove(t, 2) return table.concat(t) => $3 923
        local c = coroutine.wrap(function(a) return coroutine.yield(a + 1) end) return {c(1), c(5)} => *2 :2 :5
        local t = {'1', 'return 4'} return load(function() return table.remove(t) end)() => :41
        for name in pairs(redis) do if name == 'call' then return rawget(_G, 'KEYS') end end => *1 $3 key
        return {bit.band(7, 3), bit.arshift(-256, 4), bit.tobit(2^32 + 5), bit.tohex(255, -4)} => *4 :3 :-16 :5 $4 00FF
        return cjson.encode({1/3, 'a/\n\1', cjson.null, {}, {a = {true}}}) => $53 [0.33333333333333,"a\/\n\u0001",null,{},{"a":[true]}]
        return cjson.decode('[-5e3, "\\ud83d\\ude00", {"ok": "x"}]') => *3 :-5000 $4 😀 +x
        cjson.decode('[1,]') => -ERR user_script:1: Expected value but found T_ARR_END at character 4…
        cjson.encode({[100] = 1}) => -ERR user_script:1: Cannot serialise table: excessively sparse array…
        cjson.encode_max_depth(1) return (pcall(cjson.encode, {{}})) => $-1
        return cjson.encode({{}}) => $4 [{}]
    "#,
    );
}

#[test]
fn a_script_cannot_change_what_the_next_one_sees() {
    let mut lua = without_time_limit();
    let attempts = "
        x = 1
        redis.call = nil
        rawset(_G, 'x', 1)
        setmetatable(redis, {})
        table.insert(string, 1)
        getmetatable(_G).__index = {}
        getmetatable('').__index = {}
        getmetatable('').__index.len = nil
        rawget(_G, 'string').len = nil
        for _, value in pairs(getmetatable('')) do value.x = 1 end
        loadstring('x = 1')()
        coroutine.wrap(function() loadstring('x = 1')() end)()
    ";
    for source in lines(attempts) {
        let (_, reply) = run(&mut lua, source);
        assert!(
            reply.contains("Attempt to modify a readonly table"),
            "{source}: {reply}"
        );
    }
    for _ in 0..2 {
        let source = "KEYS[#KEYS + 1] = 1 return #KEYS";
        assert_eq!(run(&mut lua, source).1, ":2");
    }
    let source = "collectgarbage('stop') for i = 1, 100 do local s = ('x'):rep(1e3) for j = 1, 100 do local t = s .. i .. j end end";
    assert_eq!(run(&mut lua, source).0, ScriptOutcome::Returned);
}

#[test]
fn there_are_no_files_processes_or_bytecode() {
    let mut lua = without_time_limit();
    for name in
        "dofile loadfile require package os io debug print getfenv setfenv newproxy".split(' ')
    {
        let (_, reply) = run(&mut lua, &format!("return {name}"));
        assert!(reply.contains("nonexistent global"), "{name}");
    }
    let source = "return loadstring(string.dump(function() end)) == nil";
    assert_eq!(run(&mut lua, source).1, ":1");

    let plain = mlua::Lua::new();
    let code = plain.load("return 1").into_function().unwrap().dump(false);
    assert!(lua.load(&code).unwrap_err().contains("unexpected symbol"));
    let escaped = code.iter().map(|byte| format!("\\{byte}"));
    let source = format!(
        "return select(2, loadstring('{}'))",
        escaped.collect::<Vec<_>>().concat()
    );
    assert!(run(&mut lua, &source).1.contains("unexpected symbol"));
}

#[test]
fn nothing_escapes_the_time_limit() {
    let lua = Interpreter::new(ScriptLimits {
        time: Duration::from_millis(20),
        memory: 1 << 30,
        ..ScriptLimits::default()
    });
    assert_stopped(
        lua,
        "--script-time-limit",
        "
        while true do end
        while true do pcall(function() while true do end end) end
        local function spin() while true do end end xpcall(spin, spin)
        xpcall(error, function() while true do end end)
        while true do coroutine.resume(coroutine.create(function() while true do end end)) end
        load(function() while true do end end)
        pcall(string.gsub, 'a', 'a', function() while true do end end)
        while true do redis.pcall('get') end
        while true do collectgarbage() end
        pcall(string.find, ('a'):rep(40), ('a*'):rep(40) .. 'b')
        string.gsub(('a'):rep(1e6), '', ('%0'):rep(1e6))
        local s, t = ('x'):rep(1e6), {} for i = 1, 1e5 do t[i] = s end table.sort(t)
        loadstring('local a return a' .. (' or a'):rep(1e6))
        local t = {} for i = 1, 60 do t = {t, t} end return t
        local t = {} for i = 1, 60 do t = {t, t} end cjson.encode(t)
    ",
    );
}

#[test]
fn the_time_limit_grows_with_the_arguments_and_the_longest_reply_up_to_a_bound() {
    let mut lua = Interpreter::new(ScriptLimits {
        time: Duration::from_millis(50),
        max_extension: 5,
        ..ScriptLimits::default()
    });
    for (source, count, limit) in [
        ("while true do end", 1500, "150ms"),
        ("while true do end", 500, "50ms"),
        ("while true do end", 50_000, "250ms"),
        (
            "while true do redis.call('echo', unpack(ARGV)) end",
            499,
            "50ms",
        ),
        (
            "while true do redis.call('echo', unpack(ARGV)) end",
            500,
            "100ms",
        ),
    ] {
        let (sha, mut replies) = (lua.load(source.as_bytes()).unwrap(), Replies::default());
        lua.run(&sha, &[], &vec![&b"a"[..]; count], &mut Echo, &mut replies);
        let reply = String::from_utf8_lossy(&replies.bytes);
        assert!(
            reply.contains(&format!("more than {limit}.")),
            "{count}: {reply}"
        );
    }
}

#[test]
fn a_slow_compilation_is_stopped() {
    let mut lua = Interpreter::new(ScriptLimits {
        time: Duration::from_millis(20),
        ..ScriptLimits::default()
    });
    let source = format!("local a return a{}", " or a".repeat(1_000_000));
    let error = lua.load(source.as_bytes()).unwrap_err();
    assert!(error.contains("--script-time-limit"), "{error}");
    assert!(super::is_limit(&error));
    assert!(!super::is_limit(
        &lua.load(b"it needed more than").unwrap_err()
    ));
}

#[test]
fn nothing_escapes_the_memory_limit() {
    assert_stopped(without_time_limit(), "--script-memory", "
        local s = 'x' while true do s = s .. s end
        local s = 'x' pcall(function() while true do s = s .. s end end)
        local s = 'x' coroutine.resume(coroutine.create(function() while true do s = s .. s end end))
        local s = 'x' pcall(string.gsub, 'a', 'a', function() while true do s = s .. s end end)
        local t while true do t = {t} end
        local function deep(...) return 1 + deep(1, ...) end deep()
        pcall(string.rep, 'x', 2^40)
        string.gsub(('a'):rep(1e5), '', ('x'):rep(1e5))
        local s = ('x'):rep(1e6) redis.call(s, s, s, s, s)
        table.insert({}, 1 - 2^31, 1)
    ");
    assert_replies(false, "return string.rep('', 2^40) => $0");
}

#[test]
fn a_huge_reply_is_stopped() {
    let source = "local s, t = ('x'):rep(1e6), {} for i = 1, 100 do t[i] = s end return t";
    assert_stopped(without_time_limit(), "its reply had more than", source);
}

#[test]
fn a_script_cannot_catch_a_stop_or_a_panic_of_the_host() {
    assert_stopped(
        without_time_limit(),
        "stopped by the host",
        "pcall(redis.pcall, 'stop') redis.call('panic')",
    );
    let mut lua = without_time_limit();
    let panics = AssertUnwindSafe(|| run(&mut lua, "pcall(redis.call, 'panic')"));
    assert!(catch_unwind(panics).is_err());
    assert_eq!(run(&mut lua, "return 1").1, ":1");
}

#[test]
fn deep_recursion_fits_into_half_the_stack_of_a_worker() {
    let scripts = "
        local function f() return 1 + f() end f()
        local function f() coroutine.wrap(f)() end f()
        local function f() table.sort({1, 2}, f) end f()
        local function f() string.gsub('a', 'a', f) end f()
        local function f() if not pcall(f) then error(cjson.decode(('['):rep(999))) end end f()
        assert(loadstring(('('):rep(999)))
        local t = {} t[1] = t cjson.encode(t)
    ";
    let thread = std::thread::Builder::new().stack_size(1 << 20);
    let body = || {
        let mut lua = without_time_limit();
        for source in lines(scripts) {
            assert_eq!(run(&mut lua, source).0, ScriptOutcome::Failed, "{source}");
        }
        let (_, reply) = run(&mut lua, "local t = {} t[1] = t return t");
        assert!(reply.ends_with("*1 -ERR reached lua stack limit"));
    };
    thread.spawn(body).unwrap().join().unwrap();
}

#[test]
fn the_cache_evicts_the_least_recently_used_scripts() {
    let mut lua = Interpreter::new(ScriptLimits {
        cache: 10_000,
        ..ScriptLimits::default()
    });
    assert_eq!(lua.memory(), 0);
    let busy = lua.load(b"return 'busy'").unwrap();
    for number in 0..200 {
        let latest = lua.load(format!("return {number}").as_bytes()).unwrap();
        for sha in [latest, busy] {
            let outcome = lua.run(&sha, &[], &[], &mut Echo, &mut Replies::default());
            assert_eq!(outcome, ScriptOutcome::Returned);
        }
    }
    assert!(lua.flags(&sha(b"return 0")).is_none());
    assert!((10..30).contains(&lua.cached()), "{}", lua.cached());
    let elsewhere = || lua.run(&busy, &[], &[], &mut Echo, &mut Replies::default());
    assert_eq!(
        std::thread::scope(|scope| scope.spawn(elsewhere).join().unwrap()),
        ScriptOutcome::Returned,
        "on another thread"
    );
    lua.flush();
    assert_eq!((lua.cached(), lua.memory()), (0, 0));
}

#[test]
fn patterns_match_as_in_lua() {
    const SOURCE: &str = r"
        local s, p, at, template = ...
        local lines = {}
        local function note(...)
            for i = 1, select('#', ...) do lines[#lines + 1] = tostring((select(i, ...))) end
            lines[#lines + 1] = '\n'
        end
        note(pcall(string.find, s, p, at))
        note(pcall(string.find, s, p, at, true))
        note(pcall(string.match, s, p, at))
        note(pcall(string.gsub, s, p, template))
        note(pcall(string.gsub, s, p, {a = 1, b = false, ab = {}}, 3))
        note(pcall(string.gsub, s, p, note))
        local step = string.gmatch(s, p)
        note(pcall(function() for i = 1, 4 do note(step()) end end))
        return (table.concat(lines, ' '):gsub('user_script:%d+: ', ''))
    ";
    const PIECES: &str = "a a b . . * * + - - ? ( ( ) ) () [ ] ^ $ % %a %S %d %p %z %1 %2 %b() %bab %f[a] %f[^a] \
        [ab] [^a] [a-c] []] [%]] [%w-] (a*) (.-) \0";
    let pieces: Vec<_> = PIECES.split(' ').collect();
    let plain = mlua::Lua::new();
    let original = plain
        .load(SOURCE)
        .set_name("@user_script")
        .into_function()
        .unwrap();
    let mut lua = without_time_limit();
    let source = format!("return (function(...) {SOURCE} end)(unpack(ARGV))");
    let sha = lua.load(source.as_bytes()).unwrap();
    for seed in 0..1500 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut join = |pieces: &[&str], max| -> String {
            let count = random.usize(..=max);
            (0..count)
                .map(|_| pieces[random.usize(..pieces.len())])
                .collect()
        };
        let words = [
            join(
                &[
                    "a", "a", "a", "b", "b", "(", ")", " ", "1", "]", "-", "^", "\0",
                ],
                9,
            ),
            join(&pieces, 6),
            join(&["", "-"], 1) + "0" + &join(&["1", "2", "5", "20"], 1),
            join(&["x", "%0", "%1", "%2", "%%", "%"], 2),
        ];
        let args = mlua::Variadic::from(words.to_vec());
        let mut expected = Replies::default();
        expected.text(&original.call::<String>(args).unwrap());
        let mut replies = Replies::default();
        let args = words.each_ref().map(String::as_bytes);
        lua.run(&sha, &[], &args, &mut Echo, &mut replies);
        let [found, expected] =
            [replies, expected].map(|replies| replies.bytes.escape_ascii().to_string());
        assert_eq!(found, expected, "seed {seed}: {words:?}");
    }
}
