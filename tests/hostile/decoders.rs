//! Runs every decoder on its fuzz corpus and on random mutations of it, so that the findings of `cargo fuzz` are
//! regression tests on any toolchain. The decoders, and descriptions of their inputs, are in `fuzz/src`.
//!
//! A failure names the decoder and prints the input in hexadecimal; `xxd -r -p` turns that into a corpus file.
//! `PROPTEST_RNG_SEED` is the seed, as for the property tests, and `CONURE_HOSTILE_INPUTS` sets the number of mutated inputs per decoder.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

#[path = "../../fuzz/src/lib.rs"]
mod fuzz;

use fuzz::{DECODERS, Decoder};

/// The number of inputs generated from each decoder's corpus.
const INPUTS: u64 = 400;

/// The maximum length of a generated input.
const MAX_INPUT_BYTES: usize = 1 << 14;

#[test]
fn decoders_survive_fuzz_corpus_and_mutations() {
    let from_env = |name| std::env::var(name).ok().map(|text| text.parse().unwrap());
    let inputs = from_env("CONURE_HOSTILE_INPUTS").unwrap_or(INPUTS);
    let seed: u64 = from_env("PROPTEST_RNG_SEED").unwrap_or_else(rand::random);
    println!("seed {seed}");
    for (name, decode) in DECODERS {
        // A spawned thread limits recursion to the stack size of the server's threads.
        let decoder = thread::spawn(move || run((name, decode), inputs, seed));
        decoder.join().unwrap_or_else(|_| panic!("{name} failed, seed {seed}"));
    }
}

fn run((name, decode): Decoder, inputs: u64, seed: u64) {
    let corpus = corpus(name);
    assert!(!corpus.is_empty(), "{name} has no corpus");
    for input in &corpus {
        attempt(name, decode, input);
    }
    let mut rng = SmallRng::seed_from_u64(seed);
    for _ in 0..inputs {
        attempt(name, decode, &mutate(&corpus, &mut rng));
    }
}

/// Runs a decoder, and prints the input if it panics.
fn attempt(name: &str, decode: fn(&[u8]), input: &[u8]) {
    struct PrintOnPanic<'a>(&'a str, &'a [u8]);
    impl Drop for PrintOnPanic<'_> {
        fn drop(&mut self) {
            if thread::panicking() {
                let digits: String = self.1.iter().map(|byte| format!("{byte:02x}")).collect();
                println!("{} panicked on these {} bytes: {digits}", self.0, self.1.len());
            }
        }
    }
    let _guard = PrintOnPanic(name, input);
    decode(input);
}

/// Returns the contents of a corpus's files, sorted by file name.
fn corpus(name: &str) -> Vec<Vec<u8>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(name);
    let entries =
        fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.iter().map(|path| fs::read(path).expect("a file of the corpus")).collect()
}

/// Returns a corpus input, or a splice of two, with some bytes changed, inserted or removed.
fn mutate(corpus: &[Vec<u8>], rng: &mut SmallRng) -> Vec<u8> {
    let any = |rng: &mut SmallRng| &corpus[rng.random_range(0..corpus.len())];
    let mut input = any(rng).clone();
    if rng.random_ratio(1, 3) {
        let other = any(rng);
        input.truncate(rng.random_range(0..=input.len()));
        input.extend_from_slice(&other[rng.random_range(0..=other.len())..]);
    }
    for _ in 0..rng.random_range(1..6) {
        let at = rng.random_range(0..=input.len());
        match rng.random_range(0..6) {
            0 if at < input.len() => input[at] ^= 1 << rng.random_range(0..8),
            1 if at < input.len() => input[at] = rng.random(),
            2 if at < input.len() => input[at] = [0, 1, 0x7f, 0x80, 0xff][rng.random_range(0..5)],
            3 => {
                let len = rng.random_range(0..=(input.len() - at).min(16));
                input.drain(at..at + len);
            }
            4 => {
                let bytes: Vec<u8> = (0..rng.random_range(0..16)).map(|_| rng.random()).collect();
                input.splice(at..at, bytes);
            }
            _ => {
                let len = rng.random_range(0..=(input.len() - at).min(64));
                let duplicate = input[at..at + len].to_vec();
                input.splice(at..at, duplicate);
            }
        }
    }
    input.truncate(MAX_INPUT_BYTES);
    input
}
