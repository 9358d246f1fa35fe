"""Checks Docent's fixed-horizon interval against tea-tasting's on the same per-user data, for `make check-intervals`.

The argument is the path of the `compare_means` example of docent-types.
"""

import random
import subprocess
import sys

import pyarrow
import tea_tasting

# The largest accepted error, as a share of the interval's width.
TOLERANCE = 1e-5
ARM_SIZES = [(12, 15), (200, 200), (9_000, 1_000), (500_000, 500_000)]


def clicks(generator: random.Random) -> float:
    """Returns the clicks of a user, among users of very unequal activity."""
    return float(int(generator.lognormvariate(0.5, 1.5)))


def revenue(generator: random.Random) -> float:
    """Returns a user's revenue less refunds, which is 0 for most users and negative for a few."""
    sign = generator.choices([0, 1, -1], weights=[80, 19, 1])[0]
    return sign * round(generator.lognormvariate(3, 1.2), 2)


def docent_result(program: str, control: list[float], treatment: list[float]) -> list[float]:
    """Returns the difference of the means and the ends of its interval."""
    lines = "".join(" ".join(map(str, arm)) + "\n" for arm in (control, treatment))
    output = subprocess.run([program], input=lines, stdout=subprocess.PIPE, text=True, check=True).stdout
    return [float(number) for number in output.split()]


def tea_tasting_result(control: list[float], treatment: list[float]) -> list[float]:
    """Returns the difference of the means and the ends of its interval, with tea-tasting's default settings."""
    users = pyarrow.table({"variant": [0] * len(control) + [1] * len(treatment), "value": control + treatment})
    result = tea_tasting.Experiment(value=tea_tasting.Mean("value")).analyze(users)["value"]
    return [result.effect_size, result.effect_size_ci_lower, result.effect_size_ci_upper]


def main() -> None:
    generator = random.Random(1)
    for metric in (clicks, revenue):
        for control_size, treatment_size in ARM_SIZES:
            control = [metric(generator) for _ in range(control_size)]
            treatment = [metric(generator) for _ in range(treatment_size)]
            actual = docent_result(sys.argv[1], control, treatment)
            expected = tea_tasting_result(control, treatment)
            _, low, high = expected
            error = max(abs(ours - theirs) for ours, theirs in zip(actual, expected, strict=True)) / (high - low)
            case = f"{metric.__name__} of {control_size} and {treatment_size} users"
            print(f"{case}: {low:.6f} to {high:.6f}, error {error:.0e} of the width")
            if not error <= TOLERANCE:
                sys.exit(f"Docent computes {actual}, but tea-tasting computes {expected}")


if __name__ == "__main__":
    main()
