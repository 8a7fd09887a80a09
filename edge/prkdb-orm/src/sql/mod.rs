//! Builds statements. Nothing here does input or output.

mod dialect;
pub(crate) mod rows;
pub(crate) mod script;
mod statement;

pub(crate) use self::{dialect::Dialect, statement::Statement};
