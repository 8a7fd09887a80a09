//! Sums that report an overflow. Rust's own integer sums wrap silently in a release build.

use std::{iter::Sum, ops::AddAssign};

use castaway::cast;
use prkdb_types::ErrorCode;

use super::{Collection, error::refused};
use crate::db::DbError;

/// Returns whether the values are primitive integers whose sum does not fit their type.
fn overflows<'a, N: 'a>(values: &(impl Iterator<Item = &'a N> + Clone)) -> bool {
    macro_rules! as_any_of {
        ($($integer:ty)+) => {$(
            (values.clone().map_while(|value| cast!(value, &$integer).ok()))
                .try_fold(0, |sum: $integer, value| sum.checked_add(*value))
                .is_none()
        )||+};
    }
    as_any_of!(u8 u16 u32 u64 u128 usize i8 i16 i32 i64 i128 isize)
}

fn overflow<T: Collection, N>() -> DbError {
    let (name, integer) = (T::DESCRIPTOR.name, std::any::type_name::<N>());
    let message = format!(
        "collection '{name}': the sum does not fit into {integer}; convert the values to a wider type, such as i128"
    );
    refused(ErrorCode::InvalidArgument, message)
}

/// Returns the sum of values of the records of a type.
pub(super) fn total<T: Collection, N: Sum>(values: Vec<N>) -> Result<N, DbError> {
    if overflows(&values.iter()) { Err(overflow::<T, N>()) } else { Ok(values.into_iter().sum()) }
}

/// Adds a value of a record to a sum.
pub(super) fn add<T: Collection, N: AddAssign>(sum: &mut N, value: N) -> Result<(), DbError> {
    if overflows(&[&*sum, &value].into_iter()) {
        return Err(overflow::<T, N>());
    }
    *sum += value;
    Ok(())
}
