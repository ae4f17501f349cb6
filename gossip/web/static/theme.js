// The colours for canvases: those of the style sheet, and one shade for each state.

let known = null;

/** The colours in use; the object is another one when the browser changes between light and dark. */
export function theme() {
  const isDark = matchMedia("(prefers-color-scheme: dark)").matches;
  const name = isDark ? "dark" : "light";
  if (known?.name !== name) known = read(name, isDark);
  return known;
}

function read(name, isDark) {
  const style = getComputedStyle(document.documentElement);
  const colours = { name, font: style.getPropertyValue("--font") || "sans-serif" };
  for (const each of ["paper", "ink", "soft", "faint", "line", "accent", "doubt", "wrong", "on-wrong"]) {
    colours[each === "on-wrong" ? "onWrong" : each] = style.getPropertyValue(`--${each}`).trim() || "#888";
  }
  // From pale to deep, so that they differ without colour vision, too.
  const light = (digit) => (isDark ? 34 + digit * 5 : 90 - digit * 5.6);
  colours.states = Array.from({ length: 10 }, (_, digit) => `oklch(${light(digit)}% ${isDark ? 0.05 : 0.045 + digit * 0.004} 230)`);
  colours.onStates = Array.from({ length: 10 }, (_, digit) => (light(digit) > 63 ? "#14242e" : "#ffffff"));
  return colours;
}
