'use strict';
/* The test matrix for ioredis: each version in package.json with each protocol that it supports. */

module.exports = [
  { name: 'ioredis 5', Redis: require('ioredis5'), options: {} },
  { name: 'ioredis 6', Redis: require('ioredis'), options: { protocol: 2 } },
  { name: 'ioredis 6 RESP3', Redis: require('ioredis'), options: { protocol: 3 } },
];
