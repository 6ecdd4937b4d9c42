# For test_sentinel_clients.py: enqueues jobs forever, and runs them with Sidekiq's processors.

require 'sidekiq'
require 'sidekiq/launcher'

$stdout.sync = true
SENTINELS = ENV['SENTINEL_PORTS'].split.map { |port| { host: '127.0.0.1', port: port.to_i, password: 'watch' } }
OPTIONS = { url: 'redis://:data@mymaster/2', sentinels: SENTINELS, role: :master }.freeze

class Job
  include Sidekiq::Worker

  def perform(started)
    $stdout.write("ok #{started} #{Time.now.to_f}\n")
  end
end

if Sidekiq.respond_to?(:configure_embed) # Sidekiq 7 and later
  Sidekiq.configure_embed do |config|
    config.redis = OPTIONS.merge(sentinel_password: 'watch')
    config.logger.level = Logger::ERROR
  end.run
else
  Sidekiq.logger.level = Logger::ERROR
  Sidekiq.redis = OPTIONS.merge(size: 10)
  Sidekiq.options.merge!(queues: %w[default], concurrency: 2, tag: '', labels: [])
  Sidekiq::Launcher.new(Sidekiq.options).run
end

loop do
  begin
    Job.perform_async(Time.now.to_f)
  rescue StandardError => e # an application would fail this one request
    puts "error #{e.message}"
  end
  sleep 0.05
end
