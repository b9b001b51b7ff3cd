//! The arithmetic of `INCRBYFLOAT` and `HINCRBYFLOAT`. Redis uses C's `long double`, which on x86-64 has a 64-bit
//! mantissa. It is emulated here, so that gateways on every CPU store the same digits.

use rustc_apfloat::ieee::{Quad, X87DoubleExtended};
use rustc_apfloat::{Float, FloatConvert, Round, Status};

use crate::error::{Error, Result};

/// Redis refuses a number of this length. The largest finite one has 4,933 digits.
const TEXT_BYTES_MAX: usize = 5 << 10;
const DECIMALS: usize = 17;

#[derive(Clone, Copy, Default)]
pub(super) struct LongDouble(X87DoubleExtended);

impl LongDouble {
    /// Accepts infinity, but neither NaN nor digits that overflow, or underflow to zero.
    pub(super) fn parse(text: &[u8]) -> Option<LongDouble> {
        let text = str::from_utf8(text).ok().filter(|text| text.len() < TEXT_BYTES_MAX)?;
        // This checks the syntax. The emulator alone would accept `1e`, and refuse `Infinity`.
        let double: f64 = text.parse().ok()?;
        if !text.bytes().any(|byte| byte.is_ascii_digit()) {
            let infinity = X87DoubleExtended::INFINITY;
            return double.is_infinite().then(|| LongDouble(if double < 0.0 { -infinity } else { infinity }));
        }
        let parsed = X87DoubleExtended::from_str_r(text, Round::NearestTiesToEven).ok()?;
        let has_vanished = parsed.value.is_zero() && parsed.status != Status::OK;
        (parsed.value.is_finite() && !has_vanished).then_some(LongDouble(parsed.value))
    }

    pub(super) fn is_infinite(self) -> bool {
        self.0.is_infinite()
    }

    /// The sum as Redis stores it: `%.17Lf`, without trailing zeros.
    pub(super) fn sum_as_text(self, other: LongDouble) -> Result<String> {
        let sum = (self.0 + other.0).value;
        if !sum.is_finite() {
            return Err(Error::fixed("ERR increment would produce NaN or Infinity"));
        }
        if sum.is_integer() && !sum.is_zero() {
            // This width and precision print every digit, and no exponent.
            return Ok(format!("{sum:TEXT_BYTES_MAX$.TEXT_BYTES_MAX$}"));
        }
        // A number with a fraction is below 2^63, so the product is exact in 113 bits, and fits in a `u128`.
        let scale = 10_u128.pow(DECIMALS as u32);
        let magnitude: Quad = sum.abs().convert(&mut false).value;
        let product = (magnitude * Quad::from_u128(scale).value).value;
        let units = product.to_u128_r(128, Round::NearestTiesToEven, &mut false).value;
        let sign = if sum.is_negative() && units > 0 { "-" } else { "" };
        let text = format!("{sign}{}.{:0DECIMALS$}", units / scale, units % scale);
        Ok(text.trim_end_matches('0').trim_end_matches('.').to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Option<LongDouble> {
        LongDouble::parse(text.as_bytes())
    }

    #[test]
    fn sums_are_those_of_redis_on_x86_64() {
        for (a, b, sum) in [
            ("0.1", "0.2", "0.3"),
            ("9007199254740993", "1", "9007199254740994"),
            ("18446744073709551614", "1", "18446744073709551615"),
            ("0.3", "5e3", "5000.29999999999999982"),
            ("1e25", "0", "10000000000000000000000000"),
            ("1e30", "1", "1000000000000000000024696061952"),
            ("-1.5", "1.5", "0"),
            ("-0", "-1e-20", "0"),
            ("0", "-0.000003814697265625", "-0.00000381469726562"),
        ] {
            assert_eq!(parse(a).unwrap().sum_as_text(parse(b).unwrap()).unwrap(), sum);
        }
    }

    #[test]
    fn numbers_and_sums_out_of_range_are_refused() {
        for text in ["", "1e", " 1", "nan", "1e5000", "1e-5000", "1e99999999999", &"0".repeat(TEXT_BYTES_MAX)]
        {
            assert!(parse(text).is_none(), "{text}");
        }
        for text in ["1e4932", "-Infinity"] {
            let number = parse(text).unwrap();
            assert!(number.sum_as_text(number).is_err());
        }
    }
}
