//! Tar archives as streams.

mod pipe;
mod whole;

pub use pipe::{PIECE, Piece, PieceReader, PieceWriter, Tee, pieces};
pub use whole::{Output, build, explain, finish, open};
