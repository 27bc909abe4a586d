//! The ranges of an `ipBlock`. Dunlin's rules have no exceptions, so those are cut out.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use dunlin_state::model::Cidr;

use crate::field::Field;

const MAX_EXCEPTIONS: usize = 32;

pub(super) fn of(block: &Field<'_>) -> Vec<Cidr> {
    let range = |field: Field<'_>| {
        let field = field.required();
        field.parsed("a network such as 10.0.0.0/8", |text| {
            text.parse::<Cidr>().ok()
        })
    };
    let holes = Vec::from_iter(block.get("except").list().into_iter().filter_map(range));
    if holes.len() > MAX_EXCEPTIONS {
        block.refuse(
            format!("a block has at most {MAX_EXCEPTIONS} exceptions"),
            "",
        );
        return Vec::new();
    }
    range(block.get("cidr")).map_or_else(Vec::new, |whole| without(whole, &holes))
}

fn without(range: Cidr, holes: &[Cidr]) -> Vec<Cidr> {
    let inside = holes.iter().filter(|hole| hole.overlaps(&range));
    match inside.map(|hole| hole.prefix()).min() {
        None => vec![range],
        Some(widest) if widest <= range.prefix() => Vec::new(),
        Some(_) => halves(range)
            .flat_map(|half| without(half, holes))
            .collect(),
    }
}

/// The range has more than one address.
fn halves(range: Cidr) -> impl Iterator<Item = Cidr> {
    let (low, prefix) = (range.address(), range.prefix());
    let high = match low {
        IpAddr::V4(low) => IpAddr::from(Ipv4Addr::from_bits(low.to_bits() | (1 << (31 - prefix)))),
        IpAddr::V6(low) => IpAddr::from(Ipv6Addr::from_bits(low.to_bits() | (1 << (127 - prefix)))),
    };
    let halves = [low, high].into_iter();
    halves.filter_map(move |start| format!("{start}/{}", prefix + 1).parse().ok())
}
