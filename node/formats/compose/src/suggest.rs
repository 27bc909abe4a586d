//! "Did you mean …?"

/// Longest word that is compared, because the cost is quadratic in the length.
const MAX_WORD_CHARS: usize = 48;

/// The candidate closest to `word`, if it is close enough to be a typo: at most one edit per three characters.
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
