'use strict';
/* Tests redis-rank. A matrix has nine boards on several shards, and its scripts read all of them for each row. */

const { assert, test, range, ioredisFactory } = require('./support');
const { Leaderboard, LeaderboardMatrix } = require('redis-rank');

const connect = ioredisFactory(require('ioredis'));
const login = { username: process.env.KEYWAY_NODE_USER, password: process.env.KEYWAY_NODE_PASSWORD };
const nodes = process.env.KEYWAY_NODE_PORTS.split(' ').map((port) => connect({ port: Number(port), ...login }));

const players = 200;
const dimensions = [{ name: 'ever' }, { name: 'month', cycle: 'monthly' }, { name: 'day', cycle: 'daily' }];
const features = [
  { name: 'wins', options: { sortPolicy: 'high-to-low', updatePolicy: 'aggregate' } },
  { name: 'coins', options: { sortPolicy: 'high-to-low', updatePolicy: 'replace' } },
  { name: 'time', options: { sortPolicy: 'low-to-high', updatePolicy: 'best' } },
];

/* Each feature has every score from 1 to `players` once. */
const scoresOf = (n) => ({ wins: players - n, coins: ((n * 7) % players) + 1, time: ((n * 13) % players) + 1 });
const inEachDimension = (value) => Object.fromEntries(dimensions.map(({ name }) => [name, value]));

function entryOf(n) {
  const scores = scoresOf(n);
  const ranks = { wins: n + 1, coins: players + 1 - scores.coins, time: scores.time };
  return { id: `player-${n}`, scores: inEachDimension(scores), ranks: inEachDimension(ranks) };
}

async function newMatrix(name) {
  const matrix = new LeaderboardMatrix(connect(), name, { dimensions, features, now: () => new Date(2030, 0, 15) });
  await matrix.update(range(players).map((n) => ({ id: `player-${n}`, values: scoresOf(n) })));
  return matrix;
}

async function hops() {
  const stats = (await Promise.all(nodes.map((node) => node.info('commandstats')))).join('');
  const rows = [...stats.matchAll(/cmdstat_evalsha(?:_ro)?:calls=(\d+).*failed_calls=(\d+)/g)];
  return rows.reduce((sum, [, calls, failed]) => sum + (calls - failed), 0);
}

test('a matrix returns pages, neighbors and single players', async () => {
  const matrix = await newMatrix('pages');
  const all = range(players).map(entryOf);
  assert.deepEqual(await matrix.top('ever', 'wins', players), all);
  assert.deepEqual(await matrix.list('day', 'wins', 51, 100), all.slice(50, 100));
  assert.deepEqual(await matrix.around('month', 'wins', 'player-70', 10), all.slice(60, 81));
  assert.deepEqual(await matrix.find('player-33'), all[33]);
  assert.equal(await matrix.find('unknown'), null);
  assert.deepEqual(await matrix.top('day', 'time', 30), all.sort((a, b) => a.ranks.day.time - b.ranks.day.time).slice(0, 30));
});

test('a page of 50 rows takes few hops', async () => {
  const matrix = await newMatrix('hops');
  const before = await hops();
  assert.deepEqual(await matrix.top('ever', 'wins', 50), range(50).map(entryOf));
  const count = (await hops()) - before;
  assert.ok(count > 1 && count <= 15, `${count} hops`);
});

test('a player can be missing from some boards', async () => {
  const matrix = await newMatrix('gaps');
  await matrix.remove('player-20', ['day']);
  const page = await matrix.top('ever', 'wins', 40);
  assert.deepEqual(page.map(({ ranks }) => ranks.day?.wins), range(40).map((n) => (n === 20 ? undefined : n + (n < 20))));
});

test('a single board keeps the best scores of its top players', async () => {
  const board = new Leaderboard(connect(), 'single', { sortPolicy: 'high-to-low', updatePolicy: 'best', limitTopN: 10 });
  await board.update(range(30).map((n) => ({ id: `player-${n}`, value: n })));
  await board.updateOne('player-29', 1);
  assert.equal(await board.count(), 10);
  assert.deepEqual(await board.find('player-29'), { id: 'player-29', score: 29, rank: 1 });
});
