//! The table of operations. The router, the rights, the OpenAPI document and the client are made from it.
//!
//! A row has the operation's description, name, route, tag, [right](crate::Right) and verb; its transport and types; the
//! function that performs it; and the name of its method in the client, unless the client has a more convenient one.
//!
//! | transport | request | response |
//! |---|---|---|
//! | `json` | JSON | JSON |
//! | `tar` | an archive | JSON |
//! | `file` | any bytes | JSON |
//! | `lines` | | a stream with one JSON record per line |
//! | `text` | | Prometheus text |
//! | `frames` | a stream of [frames](crate::ExecFrame) | a concurrent stream of frames |

mod cluster;
mod data;
mod project;
mod rights;
mod service;

/// Passes all rows to the macro `$consumer`. Each part of the table appends its rows and calls this macro again.
#[macro_export]
macro_rules! operations {
    ($consumer:ident) => {
        $crate::operations! { $consumer [service_rows project_rows data_rows cluster_rows rights_rows] }
    };
    ($consumer:ident [$part:ident $($parts:ident)*] $($rows:tt)*) => {
        $crate::$part! { $consumer [$($parts)*] $($rows)* }
    };
    ($consumer:ident [] $($rows:tt)*) => {
        $consumer! { $($rows)* }
    };
}
