//! Builds statements. Nothing here does input or output.

mod dialect;
pub(crate) mod rows;
mod statement;

pub(crate) use self::{dialect::Dialect, statement::Statement};
