module driver

go 1.27

require conuredb v0.0.0

replace conuredb => ../../../go
