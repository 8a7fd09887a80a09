//! Typed rows, transactions and plans.

mod batches;
mod column_types;
mod decimals;
mod errors;
mod existing_table;
mod keys;
mod like_records;
mod lost_updates;
#[path = "../../../../../tests/typed/history/nested.rs"]
mod nested;
#[path = "../../../../../tests/typed/nested_values.rs"]
mod nested_values;
mod other_releases;
mod pages;
mod plan_refusals;
mod plans;
mod put_and_upsert;
mod queries;
mod raw_sql;
mod refusals;
mod relations;
mod run_once;
mod same_calls;
mod sets;
mod text;
mod transactions;
