// A signature that is small enough to look at: RSA with the numbers of textbooks. Those of real keys have hundreds
// of digits, so nobody finds the secret one.

const ANNS_KEY = { open: 17, secret: 2753, size: 3233 };
const ADDED = 2; // as 0 and 1 would be their own seals

export const SEALS = ANNS_KEY.size;

function power(base, times, size) {
  let product = 1;
  for (let done = 0; done < times; done++) product = (product * base) % size;
  return product;
}

/** Only Ann can do this: it takes her secret. */
export const seal = (number) => power(number + ADDED, ANNS_KEY.secret, ANNS_KEY.size);

/** Everybody can do this. Return the number in a seal; one that Ann didn't make has hardly ever a digit in it. */
export const unseal = (sealed) => power(sealed, ANNS_KEY.open, ANNS_KEY.size) - ADDED;
