//! Traditional crypt, as `htpasswd -d` writes it: DES (FIPS 46-3) with a salt in its expansion, 25 times.

use super::ALPHABET;

const KEY_CHOICE: [u8; 56] = [
    57, 49, 41, 33, 25, 17, 9, 1, 58, 50, 42, 34, 26, 18, 10, 2, 59, 51, 43, 35, 27, 19, 11, 3, 60, 52, 44, 36, 63, 55,
    47, 39, 31, 23, 15, 7, 62, 54, 46, 38, 30, 22, 14, 6, 61, 53, 45, 37, 29, 21, 13, 5, 28, 20, 12, 4,
];
const ROUND_CHOICE: [u8; 48] = [
    14, 17, 11, 24, 1, 5, 3, 28, 15, 6, 21, 10, 23, 19, 12, 4, 26, 8, 16, 7, 27, 20, 13, 2, 41, 52, 31, 37, 47, 55, 30,
    40, 51, 45, 33, 48, 44, 49, 39, 56, 34, 53, 46, 42, 50, 36, 29, 32,
];
/// The total rotation of the key's halves in each round.
const ROTATIONS: [u8; 16] = [1, 2, 4, 6, 8, 10, 12, 14, 15, 17, 19, 21, 23, 25, 27, 28];
const MIX: [u8; 32] = [
    16, 7, 20, 21, 29, 12, 28, 17, 1, 15, 23, 26, 5, 18, 31, 10, 2, 8, 24, 14, 32, 27, 3, 9, 19, 13, 30, 6, 22, 11, 4,
    25,
];
const FINAL: [u8; 64] = [
    40, 8, 48, 16, 56, 24, 64, 32, 39, 7, 47, 15, 55, 23, 63, 31, 38, 6, 46, 14, 54, 22, 62, 30, 37, 5, 45, 13, 53, 21,
    61, 29, 36, 4, 44, 12, 52, 20, 60, 28, 35, 3, 43, 11, 51, 19, 59, 27, 34, 2, 42, 10, 50, 18, 58, 26, 33, 1, 41, 9,
    49, 17, 57, 25,
];
/// The rows of the S-boxes, with one digit for each column.
#[rustfmt::skip]
const BOXES: [[u64; 4]; 8] = [
    [0xE4D12FB83A6C5907, 0x0F74E2D1A6CB9538, 0x41E8D62BFC973A50, 0xFC8249175B3EA06D],
    [0xF18E6B34972DC05A, 0x3D47F28EC01A69B5, 0x0E7BA4D158C6932F, 0xD8A13F42B67C05E9],
    [0xA09E63F51DC7B428, 0xD709346A285ECBF1, 0xD6498F30B12C5AE7, 0x1AD069874FE3B52C],
    [0x7DE3069A1285BC4F, 0xD8B56F03472C1AE9, 0xA690CB7DF13E5284, 0x3F06A1D8945BC72E],
    [0x2C417AB6853FD0E9, 0xEB2C47D150FA3986, 0x421BAD78F9C5630E, 0xB8C71E2D6F09A453],
    [0xC1AF92680D34E75B, 0xAF427C9561DE0B38, 0x9EF528C3704A1DB6, 0x432C95FABE17608D],
    [0x4B2EF08D3C975A61, 0xD0B7491AE35C2F86, 0x14BDC37EAF680592, 0x6BD814A7950FE23C],
    [0xD2846FB1A93E50C7, 0x1FD8A374C56B0E92, 0x7B419CE206ADF358, 0x21E74A8DFC90356B],
];

/// Picks bits of a value of this width. Bit 1 is the highest.
fn permute(value: u64, width: u8, table: &[u8]) -> u64 {
    table
        .iter()
        .fold(0, |picked, bit| (picked << 1) | ((value >> (width - bit)) & 1))
}

fn feistel(half: u32, key: u64, swaps: u64) -> u32 {
    let expanded = (0..8).fold(0_u64, |bits, group| {
        (bits << 6) | u64::from(half.rotate_left(4 * group + 5) & 63)
    });
    let swapped = ((expanded >> 24) ^ expanded) & swaps;
    let input = expanded ^ swapped ^ (swapped << 24) ^ key;
    let mut output = 0_u64;
    for (group, rows) in BOXES.iter().enumerate() {
        let six = (input >> (42 - 6 * group)) as usize;
        let (row, column) = (((six >> 4) & 2) | (six & 1), (six >> 1) & 15);
        output = (output << 4) | ((rows[row] >> (60 - 4 * column)) & 15);
    }
    permute(output, 32, &MIX) as u32
}

/// Returns the hash, which begins with the two characters of the salt.
pub(crate) fn crypt(password: &[u8], salt: &[u8]) -> Option<Vec<u8>> {
    let digit = |at: usize| ALPHABET.iter().position(|digit| Some(digit) == salt.get(at));
    let swaps = ((digit(0)? | (digit(1)? << 6)) as u64).reverse_bits() >> 40;
    let key: [u8; 8] = std::array::from_fn(|at| password.get(at).map_or(0, |byte| *byte << 1));
    let key = permute(u64::from_be_bytes(key), 64, &KEY_CHOICE);
    let keys = ROTATIONS.map(|by| {
        let rotate = |half: u64| ((half << by) | (half >> (28 - by))) & 0xFFF_FFFF;
        permute((rotate(key >> 28) << 28) | rotate(key & 0xFFF_FFFF), 56, &ROUND_CHOICE)
    });
    let (mut left, mut right) = (0_u32, 0_u32);
    for _ in 0..25 {
        for key in keys {
            (left, right) = (right, left ^ feistel(right, key, swaps));
        }
        std::mem::swap(&mut left, &mut right);
    }
    let block = u128::from(permute((u64::from(left) << 32) | u64::from(right), 64, &FINAL)) << 2_u32;
    let digits = (0..11_u32).map(|at| ALPHABET[((block >> (60 - 6 * at)) & 63) as usize]);
    Some(salt.iter().copied().chain(digits).collect())
}
