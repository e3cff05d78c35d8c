# What the manual's Ruby recipe takes for granted.
require "redis"
require "securerandom"

def write_report
  puts "held #{Redis.new(port: 7379).exists("report")}"
end

RECIPE(point)
