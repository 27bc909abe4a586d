//! User mistakes and host failures, against real daemons: each is reported with its cause and a remedy, ends with the
//! documented exit code, and does no damage.

mod commands;
mod hosts;
mod limits;
mod marker;
mod remote;
mod rights;
mod rules;
mod secrets;
mod starting;
