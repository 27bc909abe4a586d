//! Tar archives as streams.

mod headers;
mod pipe;
mod whole;

pub use headers::HeaderLimit;
pub use pipe::{PIECE, Piece, PieceReader, PieceWriter, Tee, pieces};
pub use whole::{Output, build, explain, finish, open};
