//! Sticky sessions: a cookie keeps a client on the replica that first answered it.
//!
//! The cookie holds the slot and a number that chooses between the two services of a split, so that a client stays with
//! the same service. A slot keeps its clients when its replica moves to another node.

use dunlin_model::Slot;
use hyper::header::{COOKIE, HeaderMap, HeaderValue, SET_COOKIE};

use crate::proxy::Pool;

#[derive(Debug)]
pub(super) struct Sticky<'r> {
    name: &'r str,
    /// The `Set-Cookie` attributes, each preceded by a semicolon.
    attributes: &'r str,
    /// The slot and number from the client's cookie.
    known: Option<(String, u8)>,
    draw: u8,
}

impl<'r> Sticky<'r> {
    /// `cookie` is the cookie's name, optionally followed by attributes.
    pub(super) fn new(cookie: &'r str, headers: &HeaderMap) -> Option<Self> {
        let (name, attributes) = cookie.split_at(cookie.find(';').unwrap_or(cookie.len()));
        let name = name.trim();
        if name.is_empty() {
            return None;
        }
        let known = value(headers, name).and_then(|value| {
            let (slot, draw) = value.split_once('.')?;
            let draw = draw.parse().ok().filter(|draw| *draw < 100)?;
            Some((slot.to_owned(), draw))
        });
        Some(Self {
            name,
            attributes,
            draw: known
                .as_ref()
                .map_or_else(|| rand::random::<u8>() % 100, |(_, draw)| *draw),
            known,
        })
    }

    /// The value that chooses between the services of a split: the middle of the drawn percentile.
    pub(super) fn entropy(&self) -> u64 {
        const HUNDREDTH: u64 = u64::MAX / 100;
        u64::from(self.draw) * HUNDREDTH + HUNDREDTH / 2
    }

    pub(super) fn slot(&self, pool: &Pool) -> Option<Slot> {
        let (name, _) = self.known.as_ref()?;
        if let Ok(number) = name.parse() {
            return Some(Slot::Replica(number));
        }
        let targets = pool.view().targets;
        let mut slots = targets.iter().map(|target| target.target.slot);
        slots.find(|slot| slot.to_string() == *name)
    }

    /// Sets the cookie that names the replica that has answered, unless the client has it.
    pub(super) fn set_cookie(&self, slot: Slot, headers: &mut HeaderMap) {
        let slot = slot.to_string();
        if self.known.as_ref().is_some_and(|(known, _)| *known == slot) {
            return;
        }
        let path = match self.attributes.to_ascii_lowercase().contains("path=") {
            true => "",
            false => "; Path=/",
        };
        let cookie = format!(
            "{}={slot}.{}{path}{}",
            self.name, self.draw, self.attributes
        );
        if let Ok(cookie) = HeaderValue::from_bytes(cookie.as_bytes()) {
            headers.append(SET_COOKIE, cookie);
        }
    }
}

fn value<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    let all = headers.get_all(COOKIE).iter();
    let all = all.filter_map(|value| value.to_str().ok());
    let mut cookies = all.flat_map(|value| value.split(';'));
    cookies.find_map(|cookie| {
        let (key, value) = cookie.split_once('=')?;
        (key.trim() == name).then(|| value.trim())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::goes_aside;

    #[test]
    fn a_client_gets_its_cookie_once() {
        let mut headers = HeaderMap::new();
        let first = Sticky::new("lb; HttpOnly; SameSite=Lax", &headers).unwrap();
        let mut answer = HeaderMap::new();
        first.set_cookie(Slot::Replica(3), &mut answer);
        let cookie = answer[SET_COOKIE].to_str().unwrap();
        assert!(
            cookie.starts_with("lb=3.") && cookie.ends_with("; Path=/; HttpOnly; SameSite=Lax"),
            "{cookie}"
        );
        let (pair, _) = cookie.split_once(';').unwrap();
        headers.insert(
            COOKIE,
            HeaderValue::try_from(format!("a=b; {pair}")).unwrap(),
        );
        let then = Sticky::new("lb", &headers).unwrap();
        assert_eq!(then.entropy(), first.entropy());
        assert_eq!(then.known.as_ref().unwrap().0, "3");
        let mut answer = HeaderMap::new();
        then.set_cookie(Slot::Replica(3), &mut answer);
        assert!(answer.is_empty());
        then.set_cookie(Slot::Replica(4), &mut answer);
        assert!(answer.contains_key(SET_COOKIE), "its replica is gone");
    }

    #[test]
    fn a_draw_means_the_same_share_each_time() {
        for draw in 0..100 {
            let value = HeaderValue::try_from(format!("lb=1.{draw}")).unwrap();
            let headers = HeaderMap::from_iter([(COOKIE, value)]);
            let entropy = Sticky::new("lb", &headers).unwrap().entropy();
            assert_eq!(goes_aside(30, entropy), draw < 30, "{draw}");
        }
    }
}
