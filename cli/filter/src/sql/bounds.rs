//! Derives from a condition the offsets and times that can match in a partition, so that a search reads less.

use std::cmp::Ordering;
use std::ops::Range;

use super::SqlValue;
use super::expression::{Column, Comparison, Expression};

const ANY: Range<i64> = i64::MIN..i64::MAX;

/// The offset and timestamp ranges in which a query can match. An unbounded end is `i64::MIN` or `i64::MAX`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QueryBounds {
    pub offsets: Range<i64>,
    /// Milliseconds since 1970.
    pub times: Range<i64>,
}

impl QueryBounds {
    pub const ALL: Self = Self { offsets: ANY, times: ANY };

    /// Returns the smallest bounds that contain both `self` and `other`.
    pub fn hull(self, other: Self) -> Self {
        let hull = |a: Range<i64>, b: Range<i64>| a.start.min(b.start)..a.end.max(b.end);
        Self { offsets: hull(self.offsets, other.offsets), times: hull(self.times, other.times) }
    }

    fn overlap(self, other: Self) -> Option<Self> {
        let overlap = |a: Range<i64>, b: Range<i64>| {
            Some(a.start.max(b.start)..a.end.min(b.end)).filter(|range| !range.is_empty())
        };
        Some(Self { offsets: overlap(self.offsets, other.offsets)?, times: overlap(self.times, other.times)? })
    }
}

/// Returns bounds that contain every record of `partition` for which the condition is true (or false, if `is_negated`).
/// Returns `None` if no such record can exist.
pub fn of(condition: &Expression, partition: i32, is_negated: bool) -> Option<QueryBounds> {
    let compared = |operand: &Expression, comparison: Comparison, literal: &SqlValue<'_>| {
        let (Expression::Column(column), Some(number)) = (operand, literal.integer()) else {
            return Some(QueryBounds::ALL);
        };
        let accepts = |ordering| comparison.accepts(ordering) != is_negated;
        let edge = |is_after: bool| number.saturating_add(is_after.into());
        let start = if accepts(Ordering::Less) { i64::MIN } else { edge(!accepts(Ordering::Equal)) };
        let end = if accepts(Ordering::Greater) { i64::MAX } else { edge(accepts(Ordering::Equal)) };
        match column {
            Column::Partition => accepts(i64::from(partition).cmp(&number)).then_some(QueryBounds::ALL),
            Column::Offset => Some(QueryBounds { offsets: start..end, times: ANY }),
            Column::Timestamp => Some(QueryBounds { offsets: ANY, times: start..end }),
            _ => Some(QueryBounds::ALL),
        }
    };

    let of_part = |part: &Expression| of(part, partition, is_negated);
    match condition {
        Expression::Compare(left, comparison, right) => match &**right {
            Expression::Literal(literal) => compared(left, *comparison, literal),
            _ => Some(QueryBounds::ALL),
        },
        Expression::In(operand, list) => {
            combine(is_negated, list.literals.iter().map(|literal| compared(operand, Comparison::Equal, literal)))
        }
        Expression::Not(operand) => of(operand, partition, !is_negated),
        Expression::All(parts) => combine(!is_negated, parts.iter().map(of_part)),
        Expression::Any(parts) => combine(is_negated, parts.iter().map(of_part)),
        _ => Some(QueryBounds::ALL),
    }
}

fn combine(needs_all: bool, mut parts: impl Iterator<Item = Option<QueryBounds>>) -> Option<QueryBounds> {
    if needs_all {
        parts.try_fold(QueryBounds::ALL, |all, part| all.overlap(part?))
    } else {
        parts.flatten().reduce(QueryBounds::hull)
    }
}
