//! Prints measurements of the membership state machine under simulated faults.
//!
//! `cargo run -p dunlin-gossip --example swim_figures -- kills|stalls|size|heal|starve [ARGS]`. Setting `NO_RELIABLE`
//! in the environment disables the reliable path, and `PROFILE` is `lan`, `wan` or `local`.

#[allow(dead_code, unreachable_pub)]
#[path = "../tests/swim/sim/mod.rs"]
mod sim;

use std::time::{Duration, Instant};

use dunlin_gossip::membership::{MemberEvent, MemberState, Profile};
use dunlin_state::Now;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use sim::{Network, Sim, Tape};

fn main() {
    let mut args = std::env::args().skip(1);
    let what = args.next().unwrap_or_default();
    let numbers: Vec<f64> = args.filter_map(|arg| arg.parse().ok()).collect();
    let number = |at: usize, default: f64| numbers.get(at).copied().unwrap_or(default);
    match what.as_str() {
        "kills" => kills(
            number(0, 200.0) as u64,
            number(1, 9.0) as usize,
            number(2, 0.0),
        ),
        "stalls" => stalls(number(0, 1.0), number(1, 0.2), number(2, 0.0) as u64),
        "size" => size(number(0, 100.0) as usize, number(1, 0.0)),
        "heal" => heal(
            number(0, 20.0) as u64,
            number(1, 9.0) as usize,
            number(2, 0.0),
        ),
        "starve" => starve(
            number(0, 45.0) as usize,
            number(1, 100.0) as u64,
            number(2, 20.0) as u64,
            number(3, 10.0) as u64,
            number(4, 1.0) as u64,
        ),
        _ => println!(
            "kills [RUNS NODES LOSS] | stalls [HOURS LOSS SEED] | size [NODES LOSS] | heal [RUNS NODES LOSS] \
             | starve [NODES SLOWNESS TIMES SECONDS SEED]"
        ),
    }
}

fn network(loss: f64) -> Network {
    Network {
        latency: match profile() {
            Profile::Lan => (1, 20),
            Profile::Wan => (20, 200),
            Profile::Local => (0, 1),
        },
        loss,
        duplicates: 0.01,
        reliable: std::env::var_os("NO_RELIABLE").is_none(),
    }
}

fn quantiles(name: &str, mut values: Vec<u64>) {
    values.sort_unstable();
    let at = |q: f64| values[((values.len() - 1) as f64 * q).round() as usize];
    println!(
        "{name}: n {} p50 {} p90 {} p99 {} max {} ms",
        values.len(),
        at(0.5),
        at(0.9),
        at(0.99),
        at(1.0)
    );
}

fn profile() -> Profile {
    match std::env::var("PROFILE").as_deref() {
        Ok("wan") => Profile::Wan,
        Ok("local") => Profile::Local,
        Ok(_) | Err(_) => Profile::Lan,
    }
}

/// Isolates one node and measures the time until all others have marked it down.
fn kills(runs: u64, nodes: usize, loss: f64) {
    let (mut first, mut all, mut missed) = (Vec::new(), Vec::new(), 0);
    let is_down = |sim: &Sim| sim.beliefs(1).iter().all(|b| *b == Some(MemberState::Down));
    let any_down = |sim: &Sim| sim.beliefs(1).contains(&Some(MemberState::Down));
    for run in 0..runs {
        let mut sim = Sim::joined(nodes, profile(), network(loss), run);
        sim.advance(10_000 + run * 137 % 400);
        let start = sim.now;
        sim.isolate(1);
        sim.kill(1);
        if sim.until(20_000, any_down).is_some() {
            first.push(sim.now - start);
        }
        match sim.until(20_000, is_down) {
            Some(_) => all.push(sim.now - start),
            None => missed += 1,
        }
    }
    println!("{nodes} nodes, loss {loss}, {missed} not seen by all within 20 s");
    quantiles("down at the first", first);
    quantiles("down at all", all);
}

/// Packet loss on all paths, while a third of the nodes stall now and then.
fn stalls(hours: f64, loss: f64, seed: u64) {
    let nodes = 9;
    let mut sim = Sim::joined(nodes, profile(), network(loss), seed);
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let end = sim.now + (hours * 3_600_000.0) as u64;
    let mut next: Vec<u64> = vec![sim.now + 30_000; nodes / 3];
    let (mut hour, mut hours_done) = (sim.now + 3_600_000, 0);
    while sim.now < end {
        for (index, due) in next.iter_mut().enumerate() {
            if *due <= sim.now {
                sim.freeze(index, rng.random_range(500..=2_000));
                *due = sim.now + rng.random_range(5_000..60_000);
            }
        }
        sim.advance(100);
        for (at, observer, event) in sim.log.drain(..) {
            if let MemberEvent::Down(member) = event {
                println!("  {at}: {observer} holds {} for down", member.address);
            }
        }
        if sim.now >= hour || sim.now >= end {
            hour += 3_600_000;
            hours_done += 1;
            println!(
                "hour {hours_done}: {:?} agreed {}",
                sim.figures,
                sim.agreed()
            );
        }
    }
}

/// Measures the cost per node at this cluster size, and the time until all nodes know of a crash.
fn size(nodes: usize, loss: f64) {
    let mut sim = Sim::formed(nodes, profile(), network(loss), 1);
    sim.tape = Some(Tape::new());
    sim.advance(5_000);
    // Simulates the same number of node-seconds in a small cluster as in a large one.
    let seconds = (NODE_SECONDS / nodes as u64).max(30);
    let before = sim.figures;
    let start = sim.tape.as_ref().map_or(0, Tape::len);
    sim.advance(seconds * 1_000);
    let tape = sim.tape.take().unwrap_or_default();
    let [warm, cold] = [false, true].map(|cold| replayed_ms(nodes, &tape, start, cold));
    let minutes = seconds as f64 / 60.0 * nodes as f64;
    let per = |after: u64, before: u64| (after - before) as f64 / minutes;
    println!(
        "{nodes} nodes at rest, each in a minute: processor {warm:.2} ms, with cold caches {cold:.2} ms, \
         datagrams {:.0}, bytes {:.0}; false down {} suspect {}, agreed {}",
        per(sim.figures.datagrams, before.datagrams),
        per(sim.figures.bytes, before.bytes),
        sim.figures.false_down,
        sim.figures.false_suspect,
        sim.agreed(),
    );
    let start = sim.now;
    sim.log.clear();
    sim.kill(1);
    let is_down = |sim: &Sim| {
        let down =
            |(_, _, event): &&(u64, usize, MemberEvent)| matches!(event, MemberEvent::Down(_));
        sim.log.iter().filter(down).count() >= nodes - 1
    };
    let all = sim.until(20_000, is_down);
    let mut each = Vec::new();
    for (at, _, event) in &sim.log {
        if let MemberEvent::Down(member) = event
            && member.node == sim::node_id(1)
        {
            each.push(at - start);
        }
    }
    println!("down at all others: {}", all.is_some());
    quantiles("down at each", each);
}

/// Makes already slow processors `times` times slower for a while.
fn starve(nodes: usize, slowness: u64, times: u64, seconds: u64, seed: u64) {
    let mut sim = Sim::formed(nodes, profile(), Network::default(), seed);
    sim.slow_down(slowness);
    let (mut idle, mut restless, mut downs) = (0.0, 0, 0);
    for second in 0..20 + seconds + 60 {
        if second == 20 {
            sim.slow_down(slowness * times);
        } else if second == 20 + seconds {
            sim.slow_down(slowness);
        }
        let (since, worked, before) = (sim.now, sim.worked(), sim.figures);
        sim.advance(1_000);
        let load = sim.load(worked, since);
        if second == 19 {
            idle = load;
        } else if second >= 20 + seconds {
            let fell = sim.figures.false_down - before.false_down;
            downs += fell;
            if fell > 0 || load > 1.5 * idle || !sim.agreed() {
                restless = second + 1 - 20 - seconds;
            }
        }
        if second < 20 && second != 19 || second > 30 + seconds && second % 10 != 0 {
            continue;
        }
        println!(
            "{second:3} s: load {:3.0} %, datagrams of a node {:4.0}, messages {:4.1}, false suspects {}, false downs {}, agreed {}",
            100.0 * load,
            (sim.figures.datagrams - before.datagrams) as f64 / nodes as f64,
            (sim.figures.reliable - before.reliable) as f64 / nodes as f64,
            sim.figures.false_suspect - before.false_suspect,
            sim.figures.false_down - before.false_down,
            sim.agreed(),
        );
    }
    println!("at rest after {restless} s, {downs} false downs in them");
}

/// Minimum time to simulate, summed over idle nodes, in seconds.
const NODE_SECONDS: u64 = 20_000;

/// CPU time in ms per minute that the first node spends on its input from `start` on. The input is replayed in
/// isolation several times, because among thousands of simulated nodes it would look slower than a daemon on its own
/// host. `cold` flushes the CPU caches before each input, as happens during the tens of milliseconds that a daemon
/// waits: other programs use the caches, or they are powered down.
fn replayed_ms(nodes: usize, tape: &Tape, start: usize, cold: bool) -> f64 {
    let until = tape[start].0 + REPLAYED_MS;
    let mut others = vec![0_u8; if cold { CACHES } else { 0 }];
    let mut times: Vec<f64> = (0..REPLAYS)
        .map(|_| {
            let mut machine = Sim::knowing_all(0, nodes, profile(), 1, 1_000_000);
            let mut spent = Duration::ZERO;
            let inputs = tape.iter().take_while(|(now, _)| *now < until);
            for (index, (now, input)) in inputs.enumerate() {
                let input = input.clone();
                if index >= start {
                    let lines = others.iter_mut().step_by(64);
                    lines.for_each(|line| *line = line.wrapping_add(1));
                    std::hint::black_box(&others);
                }
                let (mono, wall) = (*now, *now);
                let began = Instant::now();
                match input {
                    Some(input) => drop(machine.handle(input, Now { mono, wall })),
                    None => drop(machine.handle_timeout(Now { mono, wall })),
                }
                if index >= start {
                    spent += began.elapsed();
                }
            }
            spent.as_secs_f64() * 60_000_000.0 / REPLAYED_MS as f64
        })
        .collect();
    times.sort_by(f64::total_cmp);
    times[REPLAYS / 2]
}

const REPLAYS: usize = 21;

/// Simulated time that is replayed, in milliseconds.
const REPLAYED_MS: u64 = 30_000;

/// More bytes than the caches of one core hold.
const CACHES: usize = 4 << 20;

/// Partitions the cluster into halves for a minute, then reconnects them.
fn heal(runs: u64, nodes: usize, loss: f64) {
    let (mut split, mut healed, mut missed) = (Vec::new(), Vec::new(), 0);
    for run in 0..runs {
        let mut sim = Sim::joined(nodes, profile(), network(loss), run);
        sim.partition(nodes / 2);
        let start = sim.now;
        let apart = |sim: &Sim| {
            let low = sim.machine_of(0).members();
            let down = low.filter(|view| view.state == MemberState::Down).count();
            down == nodes - nodes / 2
        };
        if sim.until(60_000, apart).is_some() {
            split.push(sim.now - start);
        }
        sim.advance(60_000);
        sim.mend();
        let start = sim.now;
        if sim.settle(60_000) {
            healed.push(sim.now - start);
        } else {
            missed += 1;
        }
    }
    println!("{nodes} nodes, loss {loss}, {missed} not healed within 60 s");
    quantiles("other half down at node 0", split);
    quantiles("all agree after the heal", healed);
}
