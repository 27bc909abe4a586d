//! Tests of the commands against real daemons. They form one binary, since each binary links the whole product.

mod archives;
mod autoscale;
mod backups;
mod bad_input;
mod binds;
mod copies;
mod daemon;
mod demo;
mod documented;
mod events;
mod exec;
mod failures;
mod habits;
mod http_proxy;
mod jobs;
mod joining;
mod moves;
mod placing;
mod projects;
mod remembering;
mod standby;
mod stats;
mod takeover;
mod traffic;
mod unchanged;
mod volumes;
