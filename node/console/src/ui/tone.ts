// The meanings that colour can have. Colour never carries a meaning alone: there is always a word or an icon too.

export type Tone = "neutral" | "accent" | "good" | "warning" | "danger";
