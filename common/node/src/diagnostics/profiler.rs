//! A CPU profiler that samples the stacks of running threads.
//!
//! The signal handler only copies registers and stack memory (`sampler`). An ordinary thread unwinds the copies in safe
//! code and resolves their symbols (`images`), so wrong unwind tables can shorten a stack but cannot crash the node.
//! Buffers and symbol tables are memory-mapped, and are unmapped when profiling ends.

mod images;
mod sampler;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::time::{Duration, Instant};

use framehop::{CacheNative, UnwinderNative};

use self::images::LoadedImage;
use self::sampler::{StackSample, StackSampler};

const COLLECT_INTERVAL: Duration = Duration::from_millis(20);
/// The number of innermost frames that are kept of each stack. The outer frames usually belong to the runtime.
const FRAMES_MAX: usize = 48;
/// The maximum number of distinct stacks in a profile, which bounds their memory at 4 MiB.
const STACKS_MAX: usize = 10_000;
const TEXT_BYTES_MAX: usize = 2 * 1024 * 1024;

type StackUnwinder<'a> = UnwinderNative<&'a [u8]>;

/// Samples stacks for `duration`, or until `is_wanted` returns false. Blocks the calling thread meanwhile.
///
/// Returns the folded format of flame graph tools, `outer;inner COUNT`, with the most frequent stack first.
pub fn sample_stacks(duration: Duration, is_wanted: &dyn Fn() -> bool) -> io::Result<String> {
    let images = LoadedImage::all()?;
    let mut unwinder = StackUnwinder::new();
    let mut cache = CacheNative::new();
    images.iter().filter_map(LoadedImage::unwind_tables).for_each(|module| unwinder.add_module(module));

    let mut counts = HashMap::new();
    let mut total = 0;
    let sampler = StackSampler::start()?;
    let began = Instant::now();
    while began.elapsed() < duration && is_wanted() {
        std::thread::sleep(COLLECT_INTERVAL);
        sampler.collect(|sample| {
            let stack = unwind(&unwinder, &mut cache, sample);
            total += 1;
            if counts.len() < STACKS_MAX || counts.contains_key(&stack) {
                *counts.entry(stack).or_default() += 1;
            }
        });
    }
    drop(sampler);

    Ok(fold(&images, counts, total))
}

/// Returns the addresses of a stack, innermost first.
fn unwind(unwinder: &StackUnwinder<'_>, cache: &mut CacheNative, sample: &StackSample<'_>) -> Box<[u64]> {
    let mut read = |address| sample.word_at(address).ok_or(());
    let mut frames = unwinder.iter_frames(sample.instruction, sample.registers, cache, &mut read);
    std::iter::from_fn(|| frames.next().ok()?).take(FRAMES_MAX).map(|frame| frame.address_for_lookup()).collect()
}

fn fold(images: &[LoadedImage], counts: HashMap<Box<[u64]>, u64>, mut remaining: u64) -> String {
    let mut symbols = BTreeMap::new();
    symbols.extend(counts.keys().flatten().map(|address| (*address, "[unknown]")));
    images.iter().for_each(|image| image.name_addresses(&mut symbols));

    let mut merged: BTreeMap<Vec<&str>, u64> = BTreeMap::new();
    for (stack, count) in counts {
        *merged.entry(stack.iter().rev().map(|address| symbols[address]).collect()).or_default() += count;
    }
    let mut stacks: Vec<_> = merged.into_iter().collect();
    stacks.sort_by_key(|(_, count)| std::cmp::Reverse(*count));

    let mut text = String::new();
    for (stack, count) in stacks {
        if text.len() >= TEXT_BYTES_MAX {
            break;
        }
        let names = stack.iter().map(|symbol| frame_name(&format!("{:#}", rustc_demangle::demangle(symbol))));
        text += &format!("{} {count}\n", names.collect::<Vec<_>>().join(";"));
        remaining -= count;
    }
    if remaining > 0 {
        text += &format!("[other stacks] {remaining}\n");
    }
    text
}

/// Shortens a demangled symbol to the path of its function. Generic arguments can be kilobytes long, and would split
/// one function into many frames of a flame graph.
fn frame_name(symbol: &str) -> String {
    let mut name = String::new();
    let mut depth = 0;
    for (index, character) in symbol.char_indices() {
        match character {
            // A leading bracket encloses the type of a method.
            '<' if depth > 0 || !name.chars().all(|earlier| earlier == '<') => {
                name.truncate(name.trim_end_matches(':').len());
                depth += 1;
            }
            '>' if depth > 0 && !symbol[..index].ends_with('-') => depth -= 1,
            _ if depth > 0 => {}
            // The name of an array type contains the folded format's frame separator.
            ';' => name.push(','),
            _ => name.push(character),
        }
    }

    match name.strip_prefix('<') {
        Some(method) if !method.contains(" as ") => method.replacen('>', "", 1),
        _ => name,
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    /// The allocator and the unwinder of panics hold locks that a careless signal handler would need.
    #[inline(never)]
    fn allocate_and_unwind() {
        black_box(vec![1_u8; 10_000]);
        assert!(std::panic::catch_unwind(|| std::panic::resume_unwind(Box::new(()))).is_err());
    }

    #[test]
    fn frames_are_named_without_generic_arguments() {
        for (symbol, name) in [
            ("memcpy", "memcpy"),
            ("log::append::<fn() -> alloc::vec::Vec<u8>>::{closure#0}", "log::append::{closure#0}"),
            ("<log::Log<[u8; 4]>>::read::<<log::Log>::open>", "log::Log::read"),
            ("<[u8; 4] as core::convert::From<u32>>::from", "<[u8, 4] as core::convert::From>::from"),
        ] {
            assert_eq!(frame_name(symbol), name);
        }
    }

    #[test]
    #[inline(never)]
    fn a_busy_function_is_named_with_its_caller() {
        let is_found = |line: &str| line.contains("with_its_caller;") && line.contains("tests::allocate_and_unwind");
        let sampling = std::thread::spawn(move || {
            let mut runs = (0..300).map(|_| sample_stacks(Duration::from_millis(200), &|| true).expect("sampled"));
            assert!(runs.any(|text| text.lines().any(is_found)));
            let _first = StackSampler::start().expect("the last run has ended");
            assert!(sample_stacks(Duration::ZERO, &|| true).is_err(), "one run at a time");
        });
        while !sampling.is_finished() {
            allocate_and_unwind();
        }
        sampling.join().expect("found");
    }
}
