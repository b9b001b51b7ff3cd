//! Tests with synthetic traces.

use super::*;

fn line(at: u64, topic: Topic, who: &str, text: &str) -> Line {
    Line { at: Moment(at), who: who.to_owned(), topic, text: text.to_owned() }
}

fn selection<'a>(violation: &'a Violation, history: &'a History) -> Selection<'a> {
    Selection { violation, history, named: named_in(&violation.evidence) }
}

#[test]
fn finds_writes_named_in_the_evidence() {
    let named = named_in("v12 of c3 was lost; at the end {v4, v12} remain, via nodes, v");
    assert_eq!(named, [WriteId(12), WriteId(4)]);
}

#[test]
fn message_is_shown_once_and_repeats_are_counted() {
    let (violation, history) = (Violation::general(Invariant::NoLostWrite, "v1"), History::default());
    let lines = vec![
        line(1, Topic::Sent, "n1 -> n2", "replicate #1 k [v1]"),
        line(2, Topic::Received, "n2 <- n1", "replicate #1 k [v1]"),
        line(3, Topic::Sent, "n1 -> n3", "replicate #1 k [v1], lost"),
        line(5, Topic::Sent, "n1 -> n3", "replicate #1 k [v1], lost"),
        line(7, Topic::Sent, "n1 -> n3", "replicate #1 k [v1], lost"),
        line(8, Topic::Sent, "n1 -> n2", "replicate #2 k [v2], delayed by 900 ms"),
        line(900_008, Topic::Received, "n2 <- n1", "replicate #2 k [v2]"),
    ];
    let entries = selection(&violation, &history).merge_repeats(lines);
    let at: Vec<u64> = entries.iter().map(|entry| entry.line.at.0).collect();
    assert_eq!(at, [1, 3, 8, 900_008]);
    assert_eq!(entries[1].repeats, Some((2, Moment(7))));
}

#[test]
fn folds_unrelated_lines_and_keeps_marked_ones() {
    let (violation, history) = (Violation::general(Invariant::NoLostWrite, "v7"), History::default());
    let mut entries: Vec<Entry> = (0..1_000)
        .map(|at| Entry { line: line(at, Topic::Sent, "n1 -> n2", "fetch k"), mark: None, repeats: None })
        .collect();
    entries[500].mark = Some("here");
    entries[600].line.text = "replicate k [v7]".to_owned();
    entries[700].line.text = "replicate k [v77]".to_owned();
    let mut entries = selection(&violation, &history).fold(entries);
    let texts: Vec<&str> = entries.iter().map(|entry| entry.line.text.as_str()).collect();
    assert_eq!(
        texts[..5],
        [
            "... 500 more: 500 messages ...",
            "fetch k",
            "... 99 more: 99 messages ...",
            "replicate k [v7]",
            "... 391 more: 391 messages ...",
        ]
    );
    assert_eq!(texts.len(), 5 + LAST_LINES);
    for _ in 0..7 {
        entries.extend(entries.clone());
    }
    shorten(&mut entries);
    assert!(entries.len() > LINES_MAX && entries.iter().filter(|entry| entry.mark.is_some()).count() == 128);
}
