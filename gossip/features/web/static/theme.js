// Colours for canvases: those of the style sheet, and one shade for each state digit.

let cached = null;

/** Return the current colours. The object is replaced when the browser switches between light and dark mode. */
export function theme() {
  const isDark = matchMedia("(prefers-color-scheme: dark)").matches;
  const name = isDark ? "dark" : "light";
  if (cached?.name !== name) cached = readColours(name, isDark);
  return cached;
}

function readColours(name, isDark) {
  const style = getComputedStyle(document.documentElement);
  const colours = { name, font: style.getPropertyValue("--font") || "sans-serif" };
  for (const each of ["paper", "ink", "soft", "faint", "line", "accent", "suspect", "unhealthy", "drained", "wrong", "on-wrong"]) {
    colours[each === "on-wrong" ? "onWrong" : each] = style.getPropertyValue(`--${each}`).trim() || "#888";
  }
  // The shades differ in lightness, so that they can be distinguished without colour vision.
  const light = (digit) => (isDark ? 34 + digit * 5 : 90 - digit * 5.6);
  colours.states = Array.from({ length: 10 }, (_, digit) => `oklch(${light(digit)}% ${isDark ? 0.05 : 0.045 + digit * 0.004} 230)`);
  colours.onStates = Array.from({ length: 10 }, (_, digit) => (light(digit) > 63 ? "#14242e" : "#ffffff"));
  return colours;
}
