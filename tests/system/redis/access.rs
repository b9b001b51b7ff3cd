//! Tokens and certificates.

use super::Gateway;
use super::connection::encode;
use crate::lab::TestLab;
use crate::program::{Place, eventually};

#[test]
fn tokens_grant_their_role_until_they_are_removed() {
    let (lab, place) = (TestLab::start(1), Place::new());
    let file = place.text("tokens");
    let [writer_token, reader_token] = ["writer", "reader"].map(|role| {
        place.run(&["token", "add", role, "--role", role, "--file", &file]).ok().out.trim().to_owned()
    });
    let gateway = Gateway::start(&lab, &["--tokens", &file]);
    let [mut stranger, mut writer, mut reader] = [(); 3].map(|()| gateway.connect());

    stranger.check("AUTH wrong", "-WRONGPASS");
    stranger.check("HELLO 3 AUTH default wrong", "-WRONGPASS");
    for command in ["HELLO 3", "GET k", "INFO", "MULTI", "EVAL 'return 1' 0"] {
        stranger.check(command, "-NOAUTH");
    }
    let large = encode(&["SET", "k", &"x".repeat(20_000)]);
    stranger.send(&large);
    assert!(stranger.rest().starts_with("-ERR Protocol error: the request is larger"));
    writer.send([encode(&["AUTH", &writer_token]), large].concat());
    assert_eq!([(); 2].map(|()| writer.receive().to_string()), ["+OK", "+OK"]);

    reader.check(&format!("HELLO 3 AUTH anyone {reader_token}; GET absent"), "_");
    for commands in [
        "STRLEN k; SET k 1",
        "DEL k",
        "GETEX k EX 1",
        "RENAME k j",
        "FLUSHALL",
        "EVAL \"redis.call('del', 'k')\" 1 k",
    ] {
        reader.check(commands, "-NOPERM");
    }
    reader.check("MULTI; DEL k; EXEC", "-EXECABORT");
    reader.check("EVAL \"return redis.call('strlen', 'k')\" 1 k", ":20000");

    place.run(&["token", "remove", "writer", "--file", &file]).ok();
    eventually("the open connection loses access", || writer.run("PING").to_string().starts_with("-NOAUTH"));
    reader.check("PING", "+PONG");
    std::fs::remove_file(&file).unwrap();
    eventually("all tokens are revoked", || reader.run("PING").to_string().starts_with("-NOAUTH"));
}

#[test]
fn limited_token_reads_lists_and_flushes_only_its_prefixes() {
    let (lab, place) = (TestLab::start(1), Place::new());
    let file = place.text("tokens");
    let [unlimited, limited, expiring] =
        ["all", "some --prefix app/b: --prefix app/d: --prefix x", "brief --ttl 1s"].map(|flags| {
            let arguments =
                Vec::from_iter(["token", "add", "--file", &file].into_iter().chain(flags.split(' ')));
            format!("AUTH {}", place.run(&arguments).ok().out.trim())
        });
    let gateway = Gateway::start(&lab, &["--tokens", &file, "--prefix", "app/"]);
    let [mut owner, mut tenant] = [(); 2].map(|()| gateway.connect());
    owner.check(&format!("{unlimited}; MSET a:1 v c:1 v x v"), "+OK");
    tenant.check(&format!("{limited}; MSET b:1 v b:2 v d: v"), "+OK");
    for command in [
        "GET x",
        "MGET b:1 a:1",
        "MSET b:3 v c:1 w",
        "RENAME b:1 a:1",
        "RENAME a:1 b:1",
        "WATCH a:1",
        "COPY b:1 a:1",
        "SUNIONSTORE b:3 a:1",
        "EVAL \"redis.call('set', 'b:3', 1) return redis.call('get', KEYS[1])\" 1 a:1",
    ] {
        tenant.check(command, "-NOPERM");
    }
    tenant.check("EVAL \"return redis.call('get', 'b:1') .. KEYS[1]\" 1 a:1", "\"va:1\"");
    tenant.check("WATCH a:1; MULTI; DEL b:1; EXEC", "-EXECABORT");
    tenant.check("MULTI; DEL a:1; EXEC", "-EXECABORT");
    tenant.check(&format!("MULTI; {unlimited}; EXEC"), "-EXECABORT");
    assert_eq!(tenant.scan("COUNT 1"), ["b:1", "b:2", "d:"]);
    assert_eq!(tenant.scan("MATCH b:2*"), ["b:2"]);
    tenant.check("KEYS c*", "*[]");
    tenant.check("SELECT 1; SET b:1 v; DBSIZE", ":1");
    tenant.check("FLUSHALL", "+OK");
    assert_eq!(lab.run(&["list"]).ok().out, "app/a:1\napp/c:1\napp/x\n");
    eventually("the token expires", || tenant.run(&expiring).to_string().starts_with("-WRONGPASS"));
}

#[test]
fn each_token_has_its_own_scripts_and_key_count() {
    let (lab, place) = (TestLab::start(1), Place::new());
    let file = place.text("tokens");
    let tokens = ["bank/", "shop/"].map(|prefix| {
        place.run(&["token", "add", &prefix[..4], "--prefix", prefix, "--file", &file]).ok().out
    });
    let gateway = Gateway::start(&lab, &["--tokens", &file]);
    let [mut bank, mut shop, mut bank_again] = [0, 1, 0].map(|index| {
        let mut redis = gateway.connect();
        redis.check(&format!("AUTH {}", tokens[index].trim()), "+OK");
        redis
    });
    let run = format!("EVALSHA {} 0", bank.run("SCRIPT LOAD 'return 7'").text());
    shop.check(&run, "-NOSCRIPT");
    shop.check("SCRIPT FLUSH", "+OK");
    bank_again.check(&run, ":7");

    bank.check("SET bank/a 1; SET bank/b 2", "+OK");
    shop.check("SELECT 3; SET shop/a 1", "+OK");
    for (redis, line) in [(&mut bank, "db0:keys=2"), (&mut shop, "db3:keys=1")] {
        let expected = format!("# Keyspace\r\n{line},expires=0,avg_ttl=0\r\n");
        eventually("the keys are counted", || redis.run("INFO keyspace").text() == expected);
    }
    bank.check("FLUSHALL", "+OK");
    shop.check("EXISTS shop/a", ":1");
}

#[test]
fn replaced_certificate_takes_effect_without_a_restart() {
    let place = Place::new();
    let (_node, address) = place.lone_node();
    let authority = place.text("config/authority");
    let [reader_flags, _] = ["reader", "writer"].map(|role| {
        let out = place.text(role);
        place
            .run(&[
                "cert",
                "client",
                "--name",
                "app",
                "--role",
                role,
                "--authority",
                &authority,
                "--out",
                &out,
            ])
            .ok()
            .out
    });
    let gateway =
        Gateway::with_flags(&Vec::from_iter(reader_flags.split_whitespace().chain(["--connect", &address])));
    let mut redis = gateway.connect();
    redis.check("GET k", "$-1");
    redis.check("SET k 1", "-NOPERM");
    for file in ["app.pem", "app.key"] {
        std::fs::rename(place.path("writer").join(file), place.path("reader").join(file)).unwrap();
    }
    eventually("the gateway may write", || redis.run("SET k 1").to_string() == "+OK");
}

#[test]
fn anonymous_connections_cannot_lock_out_clients_with_tokens() {
    let (lab, place) = (TestLab::start(1), Place::new());
    let file = place.text("tokens");
    let auth = format!("AUTH {}; PING", place.run(&["token", "add", "app", "--file", &file]).ok().out.trim());
    let gateway = Gateway::start(&lab, &["--tokens", &file, "--max-connections", "1"]);
    let [mut stranger, mut client] = [(); 2].map(|()| gateway.connect());
    client.check(&auth, "+PONG");
    assert_eq!(stranger.rest(), "");
    assert_eq!(gateway.connect().rest(), "-ERR max number of clients reached\r\n");
}
