//! The exact value of a number in JSON. An `f64` stands for several integers from 2^53 on, and for no fraction such as 0.01.

use std::cmp::Ordering;
use std::ops::Neg;
use std::sync::Arc;

/// Larger exponents count as this one. No validator holds such a number.
const EXPONENT_MAX: i64 = 1 << 60;

/// `sign` times `0.digits` times ten to the power of `point`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Decimal {
    /// -1, 0 or 1.
    sign: i8,
    point: i64,
    /// Invariant: no zero at either end.
    digits: Arc<str>,
}

impl Decimal {
    /// `text` is a valid number of JSON.
    pub fn parse(text: &str) -> Self {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let overflow = if exponent.starts_with('-') { -EXPONENT_MAX } else { EXPONENT_MAX };
        let exponent = exponent.parse().unwrap_or(overflow).clamp(-EXPONENT_MAX, EXPONENT_MAX);
        let unsigned = mantissa.trim_start_matches('-');
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let all = [whole, fraction].concat();
        let significant = all.trim_start_matches('0');
        if significant.is_empty() {
            return Self::default();
        }
        Self {
            sign: if mantissa.starts_with('-') { -1 } else { 1 },
            point: exponent + significant.len() as i64 - fraction.len() as i64,
            digits: significant.trim_end_matches('0').into(),
        }
    }

    pub fn of(integer: i128) -> Self {
        Self::parse(&integer.to_string())
    }

    pub fn is_positive(&self) -> bool {
        self.sign > 0
    }

    pub fn is_integer(&self) -> bool {
        self.scale() >= 0
    }

    /// The greatest integer that is not above it. `None` with more than 38 digits.
    pub fn floor(&self) -> Option<i128> {
        let length = usize::try_from(self.point.max(0)).ok().filter(|length| *length <= 38)?;
        let digits = self.digits.bytes().chain(std::iter::repeat(b'0')).take(length);
        let whole = digits.fold(0, |whole, digit| whole * 10 + i128::from(digit - b'0'));
        Some(if self.sign < 0 { -whole - i128::from(!self.is_integer()) } else { whole })
    }

    /// False also if either has too many digits to tell.
    pub fn is_multiple_of(&self, factor: &Self) -> bool {
        let shift = self.scale() - factor.scale();
        if self.sign == 0 || (shift >= 0 && (self.digits == factor.digits || &*factor.digits == "1")) {
            return true;
        }
        let (Ok(own), Ok(mut divisor)) = (self.digits.parse::<u128>(), factor.digits.parse::<u128>()) else {
            return false;
        };
        // Each power of ten that this number has over the factor cancels a two and a five.
        for prime in [2, 5] {
            let mut left = shift;
            while left > 0 && divisor.is_multiple_of(prime) {
                divisor /= prime;
                left -= 1;
            }
        }
        shift >= 0 && own.is_multiple_of(divisor)
    }

    /// The power of ten of the last digit.
    fn scale(&self) -> i64 {
        self.point - self.digits.len() as i64
    }
}

impl Neg for Decimal {
    type Output = Self;

    fn neg(self) -> Self {
        Self { sign: -self.sign, ..self }
    }
}

impl Ord for Decimal {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_size = (self.point, &self.digits).cmp(&(other.point, &other.digits));
        self.sign.cmp(&other.sign).then(if self.sign < 0 { by_size.reverse() } else { by_size })
    }
}

impl PartialOrd for Decimal {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
