//! Compares decimal numbers by their digits, so that ids and amounts of any length are never rounded.

use std::cmp::Ordering;

use smallvec::SmallVec;

/// The maximum length of a [`FixedPoint`] without its sign, and its number of decimal places.
const FIXED_DIGITS: usize = 18;
/// The factor that turns digits into a [`FixedPoint`], for each number of decimal places.
const SCALES: [i64; FIXED_DIGITS + 1] = {
    let mut scales = [1; FIXED_DIGITS + 1];
    let mut places = FIXED_DIGITS;
    while places > 0 {
        scales[places - 1] = 10 * scales[places];
        places -= 1;
    }
    scales
};

/// A short number without an exponent. Nearly all numbers are, and they compare faster than a [`DecimalNumber`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct FixedPoint(i128);

impl FixedPoint {
    #[inline]
    pub fn parse(text: &str) -> Option<Self> {
        let unsigned = text.strip_prefix('-').unwrap_or(text).as_bytes();
        if unsigned.len() > FIXED_DIGITS || !unsigned.first()?.is_ascii_digit() {
            return None;
        }
        let mut digits = 0;
        let mut places = None;
        for (index, byte) in unsigned.iter().enumerate() {
            match byte {
                b'0'..=b'9' => digits = digits * 10 + i64::from(byte - b'0'),
                b'.' if places.is_none() => places = Some(unsigned.len() - index - 1),
                _ => return None,
            }
        }
        Some(Self::new(if unsigned.len() < text.len() { -digits } else { digits }, places.unwrap_or(0)))
    }

    /// Returns `digits` with the point moved left by `places`.
    #[inline]
    pub fn new(digits: i64, places: usize) -> Self {
        Self(i128::from(digits) * i128::from(SCALES[places]))
    }
}

/// A number such as `-12.50` or `1e3`, normalised to 0.DIGITS times ten to the power of `exponent`.
struct DecimalNumber<'a> {
    /// -1, 0 or 1.
    sign: i8,
    exponent: i64,
    /// The digits before and after the point, without leading and trailing zeros.
    digits: [&'a [u8]; 2],
}

impl<'a> DecimalNumber<'a> {
    #[inline]
    fn parse(text: &'a str) -> Option<Self> {
        let (sign, unsigned) = match text.as_bytes() {
            [b'-', rest @ ..] => (-1, rest),
            [b'+', rest @ ..] => (1, rest),
            all => (1, all),
        };
        let (whole, rest) = split_digits(unsigned);
        let (fraction, rest) = rest.strip_prefix(b".").map_or((&rest[..0], rest), split_digits);
        let exponent: i32 = match rest {
            _ if whole.is_empty() && fraction.is_empty() => return None,
            [] => 0,
            [b'e' | b'E', digits @ ..] => std::str::from_utf8(digits).ok()?.parse().ok()?,
            _ => return None,
        };

        let none = &rest[..0];
        let (shift, digits) = match (without_leading_zeros(whole), without_trailing_zeros(fraction)) {
            ([], []) => return Some(Self { sign: 0, exponent: 0, digits: [none, none] }),
            ([], fraction) => {
                let significant = without_leading_zeros(fraction);
                (significant.len() as i64 - fraction.len() as i64, [significant, none])
            }
            (whole, []) => (whole.len() as i64, [without_trailing_zeros(whole), none]),
            (whole, fraction) => (whole.len() as i64, [whole, fraction]),
        };
        Some(Self { sign, exponent: i64::from(exponent) + shift, digits })
    }

    #[inline]
    fn digits(&self) -> impl Iterator<Item = u8> {
        self.digits[0].iter().chain(self.digits[1]).copied()
    }
}

#[inline]
fn split_digits(text: &[u8]) -> (&[u8], &[u8]) {
    text.split_at(text.iter().take_while(|byte| byte.is_ascii_digit()).count())
}

#[inline]
fn without_leading_zeros(digits: &[u8]) -> &[u8] {
    &digits[digits.iter().take_while(|digit| **digit == b'0').count()..]
}

#[inline]
fn without_trailing_zeros(digits: &[u8]) -> &[u8] {
    &digits[..digits.iter().rposition(|digit| *digit != b'0').map_or(0, |last| last + 1)]
}

/// A number in a form that is the same for all ways to write it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct NumberKey {
    sign: i8,
    exponent: i64,
    digits: SmallVec<u8, 24>,
}

impl NumberKey {
    pub fn of(text: &str) -> Option<Self> {
        let number = DecimalNumber::parse(text)?;
        Some(Self { sign: number.sign, exponent: number.exponent, digits: number.digits().collect() })
    }
}

pub fn is_number(text: &str) -> bool {
    DecimalNumber::parse(text).is_some()
}

/// Compares two decimal numbers exactly. Returns `None` unless both texts are numbers.
pub fn compare(left: &str, right: &str) -> Option<Ordering> {
    if let Some((left, right)) = FixedPoint::parse(left).zip(FixedPoint::parse(right)) {
        return Some(left.cmp(&right));
    }
    let left = DecimalNumber::parse(left)?;
    let right = DecimalNumber::parse(right)?;
    let magnitudes = left.exponent.cmp(&right.exponent).then_with(|| left.digits().cmp(right.digits()));
    Some(left.sign.cmp(&right.sign).then(match left.sign {
        0 => Ordering::Equal,
        1 => magnitudes,
        _ => magnitudes.reverse(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_ordered_by_all_their_digits() {
        let ascending: [&[&str]; 12] = [
            &["-1e400"],
            &["-10", "-1e1", "-010.0"],
            &["-9.5", "-9.500000000000000000"],
            &["0", "-0", "0.000", "0e9"],
            &["0.05", ".05", "5e-2"],
            &["0.1"],
            &["0.10000000000000000000001"],
            &["100", "100.", "+100.", "1E+2"],
            &["9007199254740992"],
            &["9007199254740993"],
            &["999999999999999999", "999999999999999999.0"],
            &["9999999999999999999"],
        ];
        let ranked = || ascending.iter().enumerate().flat_map(|(rank, same)| same.iter().map(move |text| (rank, text)));
        for (left, right) in ranked().flat_map(|left| ranked().map(move |right| (left, right))) {
            assert_eq!(compare(left.1, right.1), Some(left.0.cmp(&right.0)), "{left:?} {right:?}");
            assert_eq!(NumberKey::of(left.1) == NumberKey::of(right.1), left.0 == right.0, "{left:?} {right:?}");
        }
        for text in ["", ".", "-", "1e", "e1", "1.2.3", "--1", "NaN", " 1"] {
            assert_eq!((is_number(text), compare(text, "1")), (false, None), "{text}");
        }
    }
}
