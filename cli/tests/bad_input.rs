//! What a person gets wrong, and what hosts do wrong, against real daemons: every mistake is
//! reported with its cause and a way out, ends with the promised exit code, and costs nothing.

mod commands;
mod hosts;
mod remote;
mod rules;
mod secrets;
mod starting;
