//! Tests of frames and of training, and values for the tests of the layers above.

use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::*;

pub(crate) fn random_bytes(seed: u64, len: usize) -> Bytes {
    let mut bytes = vec![0; len];
    StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes.into()
}

/// Returns 16 random bytes as text.
pub(crate) fn secret(seed: u64) -> String {
    random_bytes(seed, 16).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns a value that shrinks a little on its own, and much more with a dictionary.
pub(crate) fn session(number: u64) -> Bytes {
    let fields = (0..16).map(|field| format!("\"field\":\"{}\",", secret(u64::MAX - field)));
    format!("{{\"nonce\":\"{}\",{}}}", secret(number), String::from_iter(fields)).into()
}

#[test]
fn only_values_that_shrink_are_compressed() {
    let is_compressed = |value: Bytes| {
        let encoded = Compressor::default().encode(value.clone());
        assert_eq!(encoded.clone().decode(None), Ok(value));
        encoded.plain_len.is_some()
    };
    let lengths = [0, 127, 128, 2 << 20, (2 << 20) + 1];
    assert_eq!(
        lengths.map(|len| is_compressed(vec![0; len].into())),
        [false, false, true, true, false]
    );
    let with_zeros = |zeros| [&random_bytes(1, 1_000 - zeros)[..], &vec![0; zeros]].concat().into();
    assert_eq!([0, 100, 200].map(with_zeros).map(is_compressed), [false, false, true]);
}

#[test]
fn backoff_applies_to_one_size_and_ends_even_if_values_alternate() {
    let (random, mut total_skipped) = (random_bytes(1, 1_000), 0);
    for failures in 300..308 {
        let mut compressor = Compressor::default();
        assert!((0..failures).all(|_| compressor.compress_with_backoff(&random).is_none()));
        assert!(compressor.compress_with_backoff(&[0; 4_000]).is_some());
        let results = Vec::from_iter((0..400).map(|_| {
            compressor.compress_with_backoff(&random);
            compressor.compress_with_backoff(&[0; 1_000]).is_some()
        }));
        let skipped = results.iter().take_while(|has_shrunk| !**has_shrunk).count();
        assert!(skipped < 200 && !results[skipped..].contains(&false), "{skipped}");
        total_skipped += skipped;
    }
    assert!(total_skipped > 0);
}

#[test]
fn wrong_plain_length_is_an_error() {
    let encoded = Compressor::default().encode(vec![7; 1_000].into());
    for plain_len in [0, 999, 1_001, (2 << 20) + 1, u32::MAX] {
        assert!(
            EncodedValue { plain_len: Some(plain_len), ..encoded.clone() }.decode(None).is_err()
        );
    }
    // A frame that is longer than any writer makes it is refused although it is valid.
    let bytes = zstd::bulk::compress(&vec![0; 3 << 20], LEVEL).unwrap().into();
    assert_eq!(
        EncodedValue { bytes, plain_len: Some(3 << 20) }.decode(None),
        Err("an invalid plain length")
    );
}

#[test]
fn dictionary_has_no_secret_of_fewer_than_four_values() {
    let samples = Vec::from_iter((0..900).map(|number| session(number / 3)));
    let bytes =
        training::train(&samples, 900, DictionaryId::MIN).expect("a dictionary is worthwhile");
    let pieces = foldhash::HashSet::from_iter(bytes.windows(16));
    let contains = |seed| secret(seed).as_bytes().windows(16).any(|piece| pieces.contains(piece));
    assert!(contains(u64::MAX), "the common part is missing");
    assert_eq!((0..300).filter(|seed| contains(*seed)).count(), 0);

    let encoded = Compressor::with_dictionary(&bytes).unwrap().encode(session(5_000));
    assert!(
        encoded.bytes.len() < 100 && encoded.dictionary() == Some(DictionaryId::MIN),
        "{encoded:?}"
    );
    assert!(encoded.clone().decode(None).is_err());
    assert!(Dictionary::new(DictionaryId::MAX, &bytes).is_none());
    assert_eq!(
        encoded.decode(Dictionary::new(DictionaryId::MIN, &bytes).as_ref()),
        Ok(session(5_000))
    );
}

#[test]
fn no_dictionary_without_a_gain() {
    let train = |count, value: fn(u64) -> Bytes| {
        training::train(&Vec::from_iter((0..count).map(value)), count, DictionaryId::MIN).is_some()
    };
    assert!(train(100, session));
    assert!(!train(12, session), "it costs more than it saves");
    assert!(!train(100, |seed| random_bytes(seed, 1_000)));
    assert!(!train(100, |_| vec![0; 1_000].into()));
    let fills_its_page =
        |seed| [random_bytes(u64::MAX, 1_500), random_bytes(seed, 2_400)].concat().into();
    assert!(!train(100, fills_its_page));
}

proptest! {
    #[test]
    fn changed_frame_fails_or_has_the_plain_length(at in any::<prop::sample::Index>(), byte: u8, cut: bool) {
        let encoded = Compressor::default().encode(session(1));
        let (mut bytes, at) = (encoded.bytes.to_vec(), at.index(encoded.bytes.len()));
        bytes[at] = byte;
        bytes.truncate(if cut { at } else { usize::MAX });
        let decoded = EncodedValue { bytes: bytes.into(), ..encoded }.decode(None);
        prop_assert!(decoded.map_or(true, |plain| !cut && plain.len() == session(1).len()));
    }
}
