//! What it costs to wait: produces for a high watermark, and the join of a request over many partitions.
//!
//! `cargo bench -p odradek-broker-core`. The sketch it is held against: a waiter is one entry of a small tree, so a
//! registration and its completion together stay under 200 ns, and a high watermark that moves past nobody costs a look
//! at the first entry.

use criterion::{BatchSize, Criterion, criterion_group, criterion_main};
use odradek_broker_core::purgatory::{OffsetWaiters, RequestParts};
use odradek_common::Offset;

const WAITING: i64 = 1_000;

fn offsets(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("offset waiters");
    for waiting in [0, WAITING] {
        let mut waiters = OffsetWaiters::<_, { usize::MAX }>::default();
        for number in 0..waiting {
            waiters.register(Offset(i64::MAX - number), number).expect("fits");
        }
        let mut next = 0;
        group.bench_function(format!("register and complete, {waiting} others wait"), |bencher| {
            bencher.iter(|| {
                next += 1;
                waiters.register(Offset(next), next).expect("fits");
                waiters.reached(Offset(next))
            });
        });
        group.bench_function(format!("a watermark that nobody waits for, {waiting} others wait"), |bencher| {
            bencher.iter(|| waiters.reached(Offset(next)));
        });
    }
    group.finish();
}

fn request(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("request");
    for parts in [1, 100] {
        group.bench_function(format!("{parts} parts"), |bencher| {
            bencher.iter_batched(
                || RequestParts::new(vec![0u64; parts]),
                |mut request| (0..parts).find_map(|part| request.settle(part, |value| *value = 1)).expect("complete"),
                BatchSize::SmallInput,
            );
        });
    }
    group.finish();
}

criterion_group!(benches, offsets, request);
criterion_main!(benches);
