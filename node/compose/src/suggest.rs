//! "Did you mean …?"

/// Longest word that is compared: the cost grows with the square.
const MAX_WORD_CHARS: usize = 48;

/// The candidate closest to `word`, when it is close enough to be a slip of the fingers: one edit
/// in three characters.
pub fn closest<'a>(word: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let length = word.chars().count();
    if length > MAX_WORD_CHARS {
        return None;
    }
    let allowed = (length / 3).max(1);
    candidates
        .map(|c| (strsim::osa_distance(&word.to_ascii_lowercase(), c), c))
        .filter(|(edits, _)| *edits <= allowed)
        .min_by_key(|(edits, _)| *edits)
        .map(|(_, candidate)| candidate)
}
