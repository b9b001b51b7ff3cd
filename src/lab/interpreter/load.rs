//! Argument parsing and output for the lab's `load` command.

use starling_text::counted;

use crate::load::{LoadOptions, LoadReport, WriteCounts};

pub(super) const USAGE: &str = "load [on|off|RATE] [keys=200]";

const DEFAULT: LoadOptions = LoadOptions { rate: 100, keys: 200 };
const RATE_MAX: u32 = 10_000;
const KEYS_MAX: u32 = 1_000_000;

/// Parses the arguments of `load`. `None` means that the load should be turned off.
pub(super) fn parse(words: &[&str]) -> Result<Option<LoadOptions>, String> {
    let number = |text: &str, max: u32, what: &str| {
        let number = text.replace('_', "").parse().ok().filter(|number| (1..=max).contains(number));
        number.ok_or_else(|| format!("invalid {what} {text:?}: expected 1 to {max}; usage: {USAGE}"))
    };
    let mut options = DEFAULT;
    for word in words {
        match word.to_lowercase().as_str() {
            "off" | "0" if words.len() == 1 => return Ok(None),
            "on" => {}
            word => match word.strip_prefix("keys=") {
                Some(keys) => options.keys = number(keys, KEYS_MAX, "number of keys")?,
                None => options.rate = number(word.trim_end_matches("/s"), RATE_MAX, "rate")?,
            },
        }
    }
    Ok(Some(options))
}

/// The report as lines of text.
pub(super) fn describe(report: &LoadReport) -> Vec<String> {
    let mut lines = vec![match report.options {
        Some(LoadOptions { rate, keys }) => {
            format!("the load is on: {} per second on {}", counted(rate, "operation"), counted(keys, "key"))
        }
        None => "the load is off".to_owned(),
    }];
    let WriteCounts { acknowledged, checked, lost } = report.writes;
    if acknowledged + report.failed > 0 {
        let (writes, failed) = (counted(acknowledged, "write"), counted(report.failed, "request"));
        lines.push(format!("{writes} acknowledged, {checked} read back, {lost} lost; {failed} failed"));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_rates_and_key_counts_within_their_limits() {
        assert_eq!(parse(&["ON"]), Ok(Some(DEFAULT)));
        assert_eq!(parse(&["Off"]), Ok(None));
        assert_eq!(parse(&["500/s", "keys=100_000"]), Ok(Some(LoadOptions { rate: 500, keys: 100_000 })));
        for wrong in ["keys=0", "10001", "-1", "fast"] {
            assert!(parse(&[wrong]).unwrap_err().contains("usage: load"), "{wrong}");
        }
    }
}
