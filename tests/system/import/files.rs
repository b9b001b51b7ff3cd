//! What `starling import` reads from a file, as `--dry-run` shows it.

use proptest::collection::btree_map;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;

fn dry_run(name: &str, content: impl AsRef<[u8]>, options: &str) -> Ran {
    let place = Place::new();
    let file = place.write(name, content.as_ref());
    place.run(
        &[&["import", &file, "--dry-run", "--json"], &Vec::from_iter(options.split_whitespace())[..]]
            .concat(),
    )
}

/// The records that would be stored, as `KEY=VALUE`, separated by `|`.
fn stored(ran: &Ran) -> String {
    let pair = |line: &Value| Some(format!("{}={}", line["key"].as_str()?, line["value"].as_str()?));
    Vec::from_iter(ran.json_lines().iter().filter_map(pair)).join("|")
}

fn zstd(text: &str) -> Vec<u8> {
    let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
    encoder.include_checksum(true).unwrap();
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn files_as_people_save_them_give_the_same_records() {
    let two = "K\t12.50\r\nL\tXL\r\n";
    let skippable_frame = b"\x50\x2a\x4d\x18\x03\0\0\0pzs".to_vec();
    let files: Vec<(&str, Vec<u8>, &str)> = vec![
        ("mark.tsv", format!("\u{feff}{two}").into(), "--encoding latin1"),
        ("joined.tsv", "\u{feff}K\t12.50\n\u{feff}L\tXL\n".into(), ""),
        ("unicode-text.txt", utf16(&format!("\u{feff}{two}"), u16::to_le_bytes), ""),
        ("big-endian.txt", utf16(&format!("\u{feff}{two}"), u16::to_be_bytes), ""),
        ("no-mark.txt", utf16(two, u16::to_le_bytes), "--encoding utf-16le"),
        ("old-mac.txt", "\rK\t12.50\rL\tXL\r".into(), ""),
        ("old-mac.csv", "key,value\rK,12.50\rL,XL".into(), ""),
        ("heading.TSV", "\nKey\tValue\t\nK\t12.50\t\n\t\t\nL\tXL\n".into(), ""),
        ("title.txt", "Prices of today\n\nKEY\tVALUE\nK\t12.50\nL\tXL\n".into(), ""),
        ("order.tsv", "value\tnote\tkey\n12.50\t\tK\nXL\tx\tL\n".into(), "--columns key,value"),
        ("packed.tsv.GZ", gzip(two.as_bytes()), ""),
        ("two-members", [gzip(b"K\t12.50\n"), gzip(b"L\tXL\n")].concat(), "--compression gzip"),
        ("unpacked.gz", two.into(), "--compression none"),
        ("frames.zst", [skippable_frame, zstd("K\t12.50\n"), zstd(""), zstd("L\tXL\n")].concat(), ""),
        ("comma.csv", "\u{feff}key,value\r\nK,12.50\r\nL,\"XL\"\r\n".into(), ""),
        ("tabs.csv", "key\tvalue\nK\t12.50\nL\t\"XL\"\n".into(), ""),
        ("semicolon.csv", "Prices, today;\r\n;\r\nKey;Value\r\n\"K\";12.50\r\nL;XL\r\n;\r\n".into(), ""),
        ("margin.csv", ",key,value,,\n,K,12.50,,\n,L,XL\n".into(), ""),
        ("separator.csv", "sep=:\r\nkey:value\r\nK:12.50\r\nL:XL\r\n".into(), ""),
        ("comma.txt", "K,12.50\nL,XL\n".into(), "--columns 1,2"),
        ("padded.csv", "key , value\n K , 12.50\nL\u{a0},XL\n".into(), "--trim"),
        ("columns.csv", "id,ttl,Größe\nK,x,12.50\nL,\"a,b\",XL\n".into(), "--columns ID,GRÖßE"),
        ("numbers.csv", "x,K,12.50\nx,L,XL\n".into(), "--columns 2,3"),
        ("numbered.csv", "value,key\n12.50,K\nXL,L\n".into(), "--columns 2,1"),
        ("equals.env", "K=12.50\nL=XL\n".into(), "--delimiter = --columns 1,2"),
        ("base64.tsv", "Sw==\tMTIuNTA=\nTA==\tWEw=\n".into(), "--base64"),
        ("twice.csv", "key,value\nK,12.50\nL,XL\nK,12.50".into(), ""),
        ("array.json", "[\n  {\n    \"key\": \"K\",\n    \"value\": \"12.50\"\n  },\n  {\"key\":\"L\",\"value\":\"XL\"}\n]".into(), ""),
        ("array", r#"[{"key":"K","value":"12.50"},{"key":"L","value":"XL","note":null}]"#.into(), ""),
        ("pretty.txt", "{\n  \"key\": \"K\",\n  \"value\": 12.50\n}\n{\n  \"key\": \"L\",\n  \"value\": \"XL\"\n}\n".into(), ""),
        ("capitals.jsonl", "{\"Key\":\"K\",\"Value\":12.50}\r\n\u{feff}{\"Key\":\"L\",\"Value\":\"XL\"}\r\n".into(), ""),
    ];
    for (name, content, options) in files {
        let ran = dry_run(name, content, options).ok();
        assert_eq!(ran.err.contains("--encoding has no effect"), name == "mark.tsv", "{name}");
        let again = if name == "twice.csv" { "|K=12.50" } else { "" };
        assert_eq!(stored(&ran), format!("K=12.50|L=XL{again}"), "{name}: {ran:#?}");
    }
}

#[test]
fn keys_and_values_are_stored_as_the_format_defines_them() {
    for (name, content, options, expected) in [
        ("a.csv", &b"key;value\nstra\xdfe;M\xfcller \x80\n"[..], "--encoding latin1", "straße=Müller €"),
        (
            "a.csv",
            b"key,value\nk,\"Dear \"\"Sir\"\",\nyours\"\nl,12\" disc\n",
            "",
            "k=Dear \"Sir\",\nyours|l=12\" disc",
        ),
        (
            "a.csv",
            b"key,value\nk,C:\\new\\table\n\"C:\\dir\\\",\\\\nas\n",
            "",
            r"k=C:\new\table|C:\dir\=\\nas",
        ),
        ("a.csv", br#"1,"{""say"":""\""hi\""\n""}""#, "--columns 1,2", r#"1={"say":"\"hi\"\n"}"#),
        ("a.csv", br#"1,"{""dir"":""C:\\temp""}""#, "--columns 1,2", r#"1={"dir":"C:\\temp"}"#),
        ("a.csv", br"1,two\\nlines\\\\", "--columns 1,2", r"1=two\\nlines\\\\"),
        ("a.tsv", b"k\tC:\\data\n", "", r"k=C:\data"),
        ("a.tsv", b"k\t\\N\nl\ta\\nb\\\n", "--verbatim", r"k=\N|l=a\nb\"),
        ("a.tsv", b"a\\tb\t\"\\\\n\\r\\0\\\\\nl\t\\\\N\n", "--escapes decode", "a\tb=\"\\n\r\0\\|l=\\N"),
        ("a.tsv", b"key\tvalue\texpires_at_ms\nk\tv\t\\N\n", "--escapes decode", "k=v"),
        ("a.tsv", b"aw==\tSGVs\\nbG8=\n", "--escapes decode --base64", "k=Hello"),
        ("a.tsv", b"k\ta\0b\n", "--encoding binary", "k=a\0b"),
        ("a.csv", b"key,value,expires_at_ms\nk,v,253402300799999\n", "", "k=v"),
        ("a.csv", b"key,value\nk,v\n", "--prefix users/", "users/k=v"),
        ("a.csv", b"1,\"x; y\"\n", "--columns 1,2", "1=x; y"),
        ("a", b"{k}\tv\rw\nl\t\nm\t[1;2],key,value\n", "", "{k}=v\rw|l=|m=[1;2],key,value"),
        ("a.tsv", b"", "", ""),
        ("a.json", b" \n[]", "", ""),
        ("a.json", br#"{"key":{"base64":"aw=="},"value":{"base64":"SGVs\nbG8=\n"}}"#, "", "k=Hello"),
        ("a.json", br#"{"key":7,"value":true}{"key":"k","value":"a\nb"}"#, "", "7=true|k=a\nb"),
        ("a.json", br#"{"key":"k","value":{"a": [1.50]}}"#, "", r#"k={"a": [1.50]}"#),
        ("a.json", br#"{"key":"k","value":{"base64":"aw==","n":1}}"#, "", r#"k={"base64":"aw==","n":1}"#),
        ("a.json", br#"{"KEY":1,"key":"k","value":"v","Value":7}"#, "--ignore-extra", "k=v"),
    ] {
        let ran = dry_run(name, content, options).ok();
        assert_eq!(stored(&ran), expected, "{ran:#?}");
    }
}

#[test]
fn input_that_would_be_lost_or_misread_needs_the_flag_that_its_error_names() {
    for (name, content, cause, flag, expected) in [
        ("a.csv", "key,value,bottles\nk,v,60\n", "lost: \"bottles\"", "--ignore-extra", "k=v"),
        ("a.csv", "key,value,Value\nk,v,w\n", "would be lost: \"Value\"", "--ignore-extra", "k=v"),
        ("a.csv", ",key,value\n0,k,v\n", "line 2: column 1 would be lost", "--ignore-extra", "k=v"),
        ("a.csv", "Prices, 2026\nkey,value\nk,v\n", "above the header", "--ignore-extra", "k=v"),
        ("a.json", r#"{"key":"k","value":"v","n":1}"#, "field \"n\" would be lost", "--ignore-extra", "k=v"),
        (
            "a.json",
            r#"{"key":"k","value":"v","values":["w"]}"#,
            "\"values\" would be",
            "--ignore-extra",
            "k=v",
        ),
        ("a.csv", "key,value,expires_at_ms\nk,v,0\n", "line 2: expires_at_ms", "--allow-early-expiry", ""),
        (
            "a.json",
            r#"{"key":"k","values":["v","w"],"expires_at_ms":[60,60]}"#,
            "1973",
            "--allow-early-expiry",
            "",
        ),
        (
            "a.csv",
            "key,value,expires_at_ms\nk,v,9223372036854775807\n",
            "9999",
            "--allow-distant-expiry",
            "k=v",
        ),
        ("a.csv", "key, value\nk, v\n", "line 2: a space follows the delimiter", "--trim", "k=v"),
        ("a.csv", "name,price\nk,v\n", "no header", "--columns 1,2", "name=price|k=v"),
        ("a.csv", "country,2026\nk,v\n", "no header", "--columns 1,2", "country=2026|k=v"),
        ("a.csv", "1,x,y\n", "no header", "--columns 1,2", "1=x"),
        ("a.csv", "price;12,50\n", "several delimiters", "--delimiter ; --columns 1,2", "price=12,50"),
        ("a.tsv", "\"k\"\t\"1\"\n", "line 1: a cell is in quotes", "--format csv", "k=1"),
        ("a.tsv", "key\tvalue\nk\t\"v, w\"\n", "line 2: a cell is in quotes", "--format tsv", "k=\"v, w\""),
        ("a.tsv", "1\t\"v\nl\tw\"\n", "line 1: a cell is in quotes", "--format csv", "1=v\nl\tw"),
        ("a.tsv", "k\tv\t\t\n", "line 1: the line ends with tabs", "--format tsv", "k=v\t\t"),
        ("a.tsv", "k\tv\t\t\n", "line 1: the line ends with tabs", "--columns 1,2", "k=v"),
        ("a.tsv", "k\tv\nkey\tvalue\n", "above the header", "--verbatim", "k=v|key=value"),
        (
            "a.csv",
            "key,value\nKey,Value\n",
            "line 2: this looks like a repeated header",
            "--verbatim",
            "Key=Value",
        ),
        ("a.tsv", "k\ta\\nb\n", "line 1: a backslash", "--escapes decode", "k=a\nb"),
        ("a.csv", "key\tvalue\nk\ta\\\\b\n", "line 2: a backslash", "--escapes decode", r"k=a\b"),
        ("a.tsv", "C:\\new\t\\N\n", "line 1: a backslash", "--escapes keep", r"C:\new=\N"),
        ("a.tsv", "k\ta\\\nb\tc\n", "line 1: a cell ends with a backslash", "--escapes keep", r"k=a\|b=c"),
    ] {
        let refused = dry_run(name, content, "").failed(1, cause).failed(1, flag.split(' ').next().unwrap());
        assert_eq!(stored(&refused), "", "{content:?}");
        assert_eq!(stored(&dry_run(name, content, flag).ok()), expected, "{content:?}");
    }
    dry_run("a.json", "{}", "--base64").failed(2, "apply only to tables");
    dry_run("a.json", "{}", "--escapes decode").failed(2, "apply only to tables");
    dry_run("a.csv", "key,value", "--format csv --escapes decode").failed(2, "not to CSV");
    dry_run("a.txt", utf16("\u{feff}k\t\"v, w\"\r\n", u16::to_le_bytes), "").failed(1, "is in quotes");
}

#[test]
fn error_does_not_offer_a_flag_that_would_store_the_data_wrongly() {
    let consul = r#"[{"key":"k","flags":0,"value":"dg=="}]"#;
    let expiring = |time: &str| format!("key,value,expires_at_ms\nk,v,{time}\n");
    let field = r#"{"key":"k","fields":[{"name":"n","value":"v","expires_at_ms":1600000000000000}]}"#;
    for (name, content, cause, flag) in [
        ("a.csv", "key,value,ttl\nk,v,60\n", "\"ttl\"; only expires_at_ms", "--ignore-extra"),
        ("a.json", r#"{"key":"k","value":"v","n":1,"expires":60}"#, "only expires_at_ms", "--ignore-extra"),
        ("a.csv", &expiring("4102444800"), "in seconds", "--allow-early-expiry"),
        ("a.csv", &expiring("1600000000000000"), "in microseconds", "--allow-distant-expiry"),
        ("a.csv", &expiring("1600000000000000000"), "in nanoseconds", "--allow-distant-expiry"),
        ("a.json", field, "in microseconds", "--allow-distant-expiry"),
        ("a.csv", "key,value\nk, \"v\"\n", "line 2, column 3: remove the space", "--verbatim"),
        ("a.csv", "key,value\nk,\\N\n", "means NULL", "--verbatim"),
        ("a.csv", "key,value\nk,say \\\"hi\\\"\n", "column 8: a quote is escaped", "--verbatim"),
        ("a.json", r#"{"key":"k","value":{"S":"v"}}"#, "DynamoDB", "--verbatim"),
        ("a.json", consul, "Consul", "--verbatim --ignore-extra"),
    ] {
        let refused = dry_run(name, content, "").failed(1, cause);
        assert!(!refused.err.contains("--") && stored(&refused).is_empty(), "{refused:#?}");
        dry_run(name, content, flag).ok();
    }
    dry_run("a.json", consul, "--ignore-extra").failed(1, "Consul");
}

#[test]
fn only_a_list_that_an_export_could_have_written_becomes_siblings() {
    for fields in [
        r#""values":[3,3,5]"#,
        r#""values":["a",{"b":1}]"#,
        r#""values":["a",["Yg=="]]"#,
        r#""values":["a",null]"#,
        r#""values":["a","b","a"]"#,
        r#""values":["a"]"#,
        r#""values":["a"],"context":"production""#,
        r#""values":[]"#,
        r#""values":"a""#,
        r#""Values":["a","b"]"#,
    ] {
        let refused = dry_run("a.json", format!(r#"{{"key":"k",{fields}}}"#), "--ignore-extra --verbatim");
        assert_eq!(refused.failed(1, "name its field `value`").json()["records"], 0, "{fields}");
    }
    let exported = r#"{"key":"a","values":["1",{"base64":"/w=="}]}
        {"key":"b","values":["1","2"],"expires_at_ms":[1000000000000,null]}
        {"key":"c","fields":[{"name":"x","value":"1"},{"name":"y","value":"2"}]}"#;
    let place = Place::new();
    let ran = place.run(&["import", &place.write("a.json", exported.as_bytes()), "--dry-run"]).ok();
    assert!(
        ran.out.ends_with("3 records would be imported; 1 key with concurrent values (siblings)\n"),
        "{ran:#?}"
    );
}

#[test]
fn tar_archives_are_refused() {
    let place = Place::new();
    place.write("p", b"apple\t1\npear\t2\n");
    for (name, options) in [("a.tar", "-cf"), ("a.tar.gz", "-czf")] {
        let mut tar = std::process::Command::new("tar");
        assert!(tar.current_dir(place.path("")).args([options, name, "p"]).status().unwrap().success());
        for flags in ["", "--encoding binary --verbatim"] {
            let archive = std::fs::read(place.path(name)).unwrap();
            assert_eq!(dry_run(name, archive, flags).failed(1, "it is a tar archive").out, "");
        }
    }
}

#[test]
fn malformed_input_is_refused_with_its_cause() {
    let packed = zstd("k\tsome text that is long enough to be worth a frame");
    let mut corrupt = packed.clone();
    corrupt[packed.len() - 1] ^= 1;
    for (name, content, options, cause) in [
        ("a", &gzip(b"k\tv\n")[..], "", "--compression gzip"),
        ("a", &packed, "", "--compression zstd"),
        ("a.gz", b"k\tsome plain text\n", "", "gzip header"),
        ("a.zst", &packed[..packed.len() - 1], "", "incomplete frame"),
        ("a.zst", &corrupt, "", "checksum"),
        ("a.zst", &[&packed[..], b"rubbish"].concat(), "", "Unknown frame"),
        ("a.zst", b"\x28\xb5\x2f\xfd\x00\xa8\x03\x00\x10x", "", "too much memory"),
        ("a.txt", b"k\0\t\0v\0", "", "--encoding utf-16le"),
        ("a.txt", b"\xff\xfek\0\t\0\0\xd8v\0", "", "line 1, column 3: invalid UTF-16LE"),
        ("a.txt", b"\xff\xfek\0\t\0v", "", "invalid UTF-16LE"),
        ("a.txt", b"*1\r\n$4\r\nPING\r\n", "", "redis-cli --pipe"),
        ("a.csv", b"id,name\n1,a\n", "--columns id,price", "the first is \"id\", \"name\""),
        ("a.csv", b"id,name\n1,a\n", "--columns 1,3", "line 2: only 2 of 3 columns"),
        ("a.csv", b"key,value,,\nb,Hello, world\n", "--ignore-extra", "3 columns instead of 2"),
        ("a.csv", b"key,value\n ,v\n", "--trim", "the key is empty"),
        ("a.csv", b"key,value\n\xef\xbb\xbfk,v\n", "", "line 2: a byte-order mark"),
        ("a.csv", b"key,value\r\n\r\n\"\xc3\xa4\n\"x,v\r\nk,v\r\n", "", "line 4, column 2: unexpected text"),
        ("a.json", br#"{"key":"k"}"#, "", "line 1: missing field `value`"),
        ("a.json", br#"{"key":{"a":1},"value":"v"}"#, "", "column 8: the key must be a string"),
        ("a.json", br#"{"key":"k","value":"\ud800"}"#, "", "column 27: unexpected end of hex escape"),
        ("a.json", br#"{"key":"k","value":"v","value":"w"}"#, "", "\"value\" would be lost"),
        (
            "a.json",
            b"{\n\"key\":\"k\",\n \"value\":x}\n{\"key\":1,\"value\":1}",
            "",
            "line 3, column 10: expected value",
        ),
        (
            "a.json",
            br#"{"key":"k","value":"v","expires_at_ms":"soon"}"#,
            "",
            "column 40: `expires_at_ms` must",
        ),
        ("a.json", br#"{"key":["aw=="],"value":"v"}"#, "", "column 8: the key must be a string"),
        ("a.json", br#"{"key":"k","fields":[]}"#, "", "must have 1 to"),
        ("a.json", br#"{"key":"k","fields":[["n","v",null]]}"#, "", "column 22: expected an object"),
        ("a.csv", b"key,value\nk,\"say \\\"hi\\\"\"\nl,v\n", "--verbatim", "escaped with a backslash"),
        ("a.tsv", b"name\0\0k\tv\nl\tv\n", "", "line 1, column 5: a NUL byte"),
        ("a.tsv", b"k\t\\N\n", "--escapes decode", "is NULL"),
        ("a.tsv", b"k\tC:\\data\n", "--escapes decode", "unknown escape"),
        ("a.tsv", b"k\ta\\\nb\tc\n", "--escapes decode", "ends with a backslash"),
        ("a.tsv", b"k\ta\tb\n", "--escapes decode", "more than two columns"),
        (
            "a.json",
            br#"{"key":"k","values":["1","2"],"expires_at_ms":4102444800000}"#,
            "",
            "one entry for each",
        ),
        ("a.json", b"7", "", "expected an object"),
    ] {
        assert_eq!(stored(&dry_run(name, content, options).failed(1, cause)), "", "{cause}");
    }
    let truncated = "{\"key\":\"a\",\"value\":\n{\"key\":\"b\",\"value\":2}\n{\"key\":\"c\",\"value\":3}\n";
    assert_eq!(stored(&dry_run("a", truncated, "").failed(1, "line 1: unexpected end of record")), "b=2|c=3");
}

#[test]
fn messages_and_records_are_limited() {
    let names = String::from_iter((0..200_000).map(|number| format!(",c{number}")));
    let fields = String::from_iter((0..1_000).map(|n| format!("{{\"key\":1,\"value\":1,\"f{n}\":1}}\n")));
    let long = "x".repeat(17 << 20);
    for (name, content, cause) in [
        ("a.csv", format!("key,value{names}\na,b\n"), "\"c9\" and more"),
        ("a.csv", format!("a,b{names}\n"), "no header"),
        ("a.json", fields, "further refused lines are counted but not shown"),
        ("a.json", format!(r#"{{"key":1,"fields":"{}"}}"#, &long[..1 << 20]), "invalid type"),
        ("a.json", format!("{{\"key\":\"{long}\"}}"), "exceeds the limit of 16 MiB"),
        ("a.csv", format!("key,value\nk,\"{long}\nl,v\n"), "a closing quote may be missing"),
    ] {
        assert!(dry_run(name, content, "").failed(1, cause).err.len() < 10_000, "{cause}");
    }
}

#[test]
fn repeated_keys_are_found_among_many() {
    let rows = (0..100_000).map(|number| format!("k{}\t{}\n", number % 99_000, number / 99_500));
    let ran = dry_run("a.tsv", String::from_iter(rows), "").failed(1, "line 99501: the key \"k500\"");
    assert_eq!(ran.json_lines()[10]["repeated"], 500);
    let expiring = "key,value,expires_at_ms\nk,v,\nk,v,4102444800000\n";
    dry_run("a.csv", expiring, "").failed(1, "--allow-repeated-keys");
}

proptest! {
    #![proptest_config(starling::protocol::rng::seeded_cases(100))]

    #[test]
    fn written_records_are_read_back_with_their_lines(
        pairs in btree_map("[a-c1][a,;\"\t\nä😀]{0,4}", "[a,;|\"\t\r\n{}ä😀]{0,6}", 0..6),
        (kind, is_utf16, end) in (0..5_usize, any::<bool>(), select(&["\n", "\r\n"][..])),
    ) {
        let quoted = |cell: &str| format!("\"{}\"", cell.replace('"', "\"\""));
        let (name, start) =
            [("a.csv", "key,value"), ("a.csv", "Title\n;\nVALUE;Key"), ("a", ""), ("a", "["), ("a.json", "")][kind];
        let (mut text, mut expected) = (start.to_owned(), Vec::new());
        for (key, value) in pairs {
            text += end;
            let line = text.matches('\n').count() + 1;
            text += &match kind {
                0 => format!("{},{}", quoted(&key), quoted(&value)),
                1 => format!("{};{};{end}", quoted(&value), quoted(&key)),
                2 => json!({"key": key, "value": value}).to_string(),
                3 => format!("{},", json!({"value": value, "Key": key})),
                _ => format!("{:#}", json!({"key": key, "value": value})),
            };
            expected.push(json!({"line": line, "key": key, "value": value, "expires_at_ms": null}));
        }
        text += if kind == 3 { "]" } else { "" };
        let bytes = if is_utf16 { utf16(&format!("\u{feff}{text}"), u16::to_le_bytes) } else { text.into() };
        let lines = dry_run(name, bytes, "").ok().json_lines();
        prop_assert_eq!(&lines[..lines.len() - 1], expected);
    }
}
