//! Numbers as Redis reads and writes them.

/// Parses an integer as strictly as Redis does: no plus sign, spaces or leading zeros.
pub(crate) fn parse_integer(text: &[u8]) -> Option<i64> {
    match text {
        [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] => str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    }
}

/// Accepts infinity, but neither NaN nor digits that overflow.
pub(crate) fn parse_float(text: &[u8]) -> Option<f64> {
    let number: f64 = str::from_utf8(text).ok()?.parse().ok()?;
    (number.is_finite() || (number.is_infinite() && !text.iter().any(u8::is_ascii_digit))).then_some(number)
}

/// The shortest text that parses as the same number. It has an exponent where Redis would use one.
pub(crate) fn format_float(number: f64) -> String {
    if number != 0.0 && number.fract() == 0.0 && number.abs() <= 2_f64.powi(62) {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:e}");
    let Some((mantissa, exponent)) = split_exponent(&scientific) else { return scientific.to_lowercase() };
    let decimals = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32 - 1 - exponent;
    if (-7..7).contains(&decimals) || (decimals > 0 && exponent.abs() < 4) {
        number.to_string()
    } else {
        format!("{mantissa}e{exponent:+}")
    }
}

/// Splits the output of the `{:e}` format.
pub(crate) fn split_exponent(scientific: &str) -> Option<(&str, i32)> {
    let (mantissa, exponent) = scientific.split_once('e')?;
    Some((mantissa, exponent.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(starling_core::rng::seeded_cases(2_000))]

        #[test]
        fn floats_survive_formatting(number in any::<f64>().prop_filter("not NaN", |number| !number.is_nan())) {
            prop_assert_eq!(parse_float(format_float(number).as_bytes()), Some(number));
        }
    }
}
