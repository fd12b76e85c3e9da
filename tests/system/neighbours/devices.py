"""A Modbus and an OPC UA server on loopback, at their standard ports."""

import asyncio

from asyncua import Server, ua
from pymodbus.server import StartAsyncTcpServer
from pymodbus.simulator import DataType, SimData, SimDevice


async def serve():
    oven = Server()
    await oven.init()
    oven.set_endpoint("opc.tcp://127.0.0.1:4840")
    oven.set_security_policy([ua.SecurityPolicyType.NoSecurity])
    namespace = await oven.register_namespace("urn:example:oven")
    node, name = ua.NodeId("Temperature", namespace), ua.QualifiedName("Temperature", namespace)
    await oven.nodes.objects.add_variable_with_id(node, name, ua.Variant.from_python(180.5))
    press = SimDevice(1, SimData(0, values=24, datatype=DataType.REGISTERS))
    async with oven:
        await StartAsyncTcpServer(press, address=("127.0.0.1", 502))


asyncio.run(serve())
