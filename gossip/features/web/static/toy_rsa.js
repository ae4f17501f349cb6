// A toy signature for the lesson: textbook RSA with tiny numbers. Real keys have hundreds of digits, so that the
// private exponent cannot be found.

const ANNS_KEY = { publicExponent: 17, privateExponent: 2753, modulus: 3233 };
const ADDED = 2; // 0 and 1 would otherwise be their own signatures

export const SEALS = ANNS_KEY.modulus;

function power(base, exponent, modulus) {
  let product = 1;
  for (let done = 0; done < exponent; done++) product = (product * base) % modulus;
  return product;
}

/** Sign a number. Only Ann can do this, because it needs her private key. */
export const seal = (number) => power(number + ADDED, ANNS_KEY.privateExponent, ANNS_KEY.modulus);

/** Return the number in a seal, using the public key. A forged seal almost never yields a digit. */
export const unseal = (sealed) => power(sealed, ANNS_KEY.publicExponent, ANNS_KEY.modulus) - ADDED;
