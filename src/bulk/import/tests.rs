//! Properties of the reader. `tests/system/import/files.rs` tests its formats and messages.

use std::io::{Cursor, Read};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;

/// Returns a few bytes at a time, as a pipe may.
struct Slow(Cursor<String>, usize);

impl Read for Slow {
    fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
        let count = out.len().min(self.1);
        self.0.read(&mut out[..count])
    }
}

/// Fragments of all formats, separated by `~`.
const PIECES: &str = "{~}~[~]~,~;~:~\"~\\~\t~\n~\r~ ~\x0c~\u{feff}~ä~1~.~e~-~null~n~N~sep=~key~value~\"values\"~\
    {\"key\":\"k\",\"value\":~{\"key\":1,\"value\":1.5e-3}\n~\n1,\"a\"\"\r\nb\"\r\n~2\tä\r\n";

proptest! {
    #![proptest_config(starling_core::rng::seeded_cases(500))]

    #[test]
    fn any_input_gives_the_same_result_in_pieces_of_any_size(
        start in select(&["", "key,value\n", "key\tvalue\n", "{\"key\":0,\"value\":0}\n", "[\n"][..]),
        pieces in vec(select(Vec::from_iter(PIECES.split('~'))), 0..30),
        escapes in select(&[None, None, Some(Escapes::Decode), Some(Escapes::Keep)][..]),
        (name, verbatim, step) in (select(&["-", "a.csv", "a.json"][..]), any::<bool>(), 1..4_usize),
    ) {
        let (text, options) = (start.to_owned() + &pieces.concat(), Options { verbatim, escapes, ..Options::default() });
        let [whole, slow] = [usize::MAX, step].map(|step| {
            let mut records = Records::open(Slow(Cursor::new(text.clone()), step), name.as_ref(), &options, &|_| {})?;
            let items = std::iter::from_fn(|| records.next(&|_| {}).unwrap());
            Ok::<_, Error>(Vec::from_iter(items.map(|item| (item.line, item.column, item.result))))
        });
        prop_assert_eq!(whole, slow, "{:?}", text);
    }
}

#[test]
fn tar_header_is_recognised_in_pieces_of_any_size() {
    // The oldest format, without magic bytes. Its checksum is the sum of the name and eight spaces.
    let header = format!("{:\0<148}{:\0<364}k\tv\n", "a", "000541\0 ");
    for step in [1, 100, usize::MAX] {
        let raw = Slow(Cursor::new(header.clone()), step);
        let error = Records::open(raw, "-".as_ref(), &Options::default(), &|_| {}).err().unwrap();
        assert!(error.to_string().contains("tar archive"), "{error}");
    }
}

struct Silent;

impl Progress for Silent {
    fn note(&self, _: &str) {}
    fn status(&self, _: String) {}
}

#[test]
fn import_stopped_after_the_last_record_is_complete() {
    for (text, taken, stopped_at) in [
        ("a\t1\nb\t2\n\n", 2, None),
        ("a\t1\nb\t2\n", 1, Some(2)),
        ("[{\"key\":\"a\",\"value\":\"1\"}\n]\n", 1, None),
    ] {
        let (path, now) = (Path::new("file"), Instant::now());
        let mut records = Records::open(text.as_bytes(), path, &Options::default(), &|_| {}).unwrap();
        for _ in 0..taken {
            assert!(records.next(&|_| {}).unwrap().unwrap().result.is_ok());
        }
        let mut import = Import {
            events: unbounded().1,
            mark: LowWaterMark::new(records.position),
            report: Report::new(&Silent, now),
            stall: StallDetector::new(now),
            resume: None,
            read: Rc::new(Cell::new(text.len() as u64)),
            length: text.len() as u64,
            interrupted: Arc::new(AtomicBool::new(true)),
            stopped: Arc::default(),
            stop_deadline: Some(now),
            ticked: now,
        };
        import.read_all(&mut records, &Mutex::new(JobQueue::new(1).0), path);
        assert_eq!(import.report.summary.stopped_at_line, stopped_at, "{text:?}");
    }
}
