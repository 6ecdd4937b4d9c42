# For test_sentinel_clients.py: increments a counter forever.

require 'redis'

$stdout.sync = true
sentinels = ENV['SENTINEL_PORTS'].split.map { |port| { host: '127.0.0.1', port: port.to_i, password: 'watch' } }
options = { url: 'redis://:data@mymaster', sentinels: sentinels, role: :master }
options[:sentinel_password] = 'watch' if Redis::VERSION.to_i >= 5
redis = Redis.new(options)
puts "version #{Redis::VERSION}"

loop do
  started = Time.now.to_f
  begin
    redis.incr('redis-rb')
    puts "ok #{started} #{Time.now.to_f}"
  rescue Redis::BaseError => e # an application would fail this one request
    puts "error #{e.message}"
  end
  sleep 0.05
end
