// The server's limits on the names of scenarios, experiments and arms, as attributes of a text field.

export const NAME_RULES = {
  required: true,
  maxLength: 64,
  pattern: "[a-z0-9_\\-]+",
  title: "Lower-case letters, digits, - and _",
};
