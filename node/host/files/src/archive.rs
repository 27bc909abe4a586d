//! Tar archives as streams.

mod headers;
mod pipe;
pub mod project;
mod whole;

pub use headers::HeaderLimit;
pub use pipe::{PIECE, Piece, PieceReader, PieceWriter, Tee, pieces};
pub use whole::{Output, build, build_part, explain, finish, open};
