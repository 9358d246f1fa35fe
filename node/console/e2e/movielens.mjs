// Finds the data set ml-latest-small, or generates files of the same form.

import { existsSync } from "node:fs";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import { join, resolve } from "node:path";

const GENRES = ["Action", "Drama", "Comedy", "Documentary", "Horror", "Romance"];
const MOVIE_COUNT = 300;
const USER_COUNT = 400;
const RATINGS_PER_USER = 30;

/** Returns the folder and its number of ratings. Generated files are written below `scratchDir`. */
export async function findOrGenerateMovieLens(scratchDir) {
  const datasets = process.env.DOCENT_DATASETS;
  const isGenerated = !datasets || !existsSync(join(datasets, "ml-latest-small"));
  const folder = resolve(isGenerated ? scratchDir : datasets, "ml-latest-small");
  if (isGenerated) {
    console.log("DOCENT_DATASETS has no ml-latest-small, so this test uses generated files of the same form.");
    await generate(folder);
  }
  const lines = (await readFile(join(folder, "ratings.csv"), "utf8")).trimEnd().split("\n");
  return { folder, ratingCount: lines.length - 1 };
}

async function generate(folder) {
  const movies = ["movieId,title,genres"];
  const links = ["movieId,imdbId,tmdbId"];
  for (let movie = 1; movie <= MOVIE_COUNT; movie++) {
    const genres = new Set([genreOf(movie), genreOf(Math.floor(movie / 7))]);
    movies.push(`${movie},"Movie ${movie}, The (${1970 + (movie % 45)})",${[...genres].join("|")}`);
    links.push(`${movie},${100_000 + movie},${movie}`);
  }
  await mkdir(folder);
  await writeFile(join(folder, "movies.csv"), movies.join("\r\n"));
  await writeFile(join(folder, "links.csv"), links.join("\r\n"));
  await writeFile(join(folder, "ratings.csv"), generateRatings().join("\r\n"));
}

/** Each user likes the movies of one genre and dislikes the others, which any model can learn. */
function generateRatings() {
  const random = seededRandom();
  const ratings = ["userId,movieId,rating,timestamp"];
  for (let user = 1; user <= USER_COUNT; user++) {
    const rated = new Set();
    while (rated.size < RATINGS_PER_USER) {
      const movie = 1 + Math.floor(random() ** 2 * MOVIE_COUNT);
      const isLiked = genreOf(movie) === genreOf(user);
      if (!rated.has(movie) && (isLiked || random() < 0.1)) {
        rated.add(movie);
        const rating = (isLiked ? 4 : 0.5) + Math.floor(random() * 3) / 2;
        ratings.push(`${user},${movie},${rating.toFixed(1)},${1_400_000_000 + Math.floor(random() * 1e8)}`);
      }
    }
  }
  return ratings;
}

function genreOf(id) {
  return GENRES[id % GENRES.length];
}

/** Returns Park and Miller's minimal standard generator, with values between 0 and 1. */
export function seededRandom() {
  const modulus = 2 ** 31 - 1;
  let state = 1;
  return () => {
    state = (state * 48_271) % modulus;
    return state / modulus;
  };
}
