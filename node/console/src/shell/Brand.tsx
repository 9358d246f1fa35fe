// The product's logo and name.

export function Brand() {
  return (
    <span className="brand">
      <img src="logo.svg" alt="" width={26} height={26} />
      Docent
    </span>
  );
}
